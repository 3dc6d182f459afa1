"""The buttons of a task, while the reader picks another task."""

import asyncio
from unittest.mock import AsyncMock, MagicMock

from mesh.web.views import task as view
from protocols.tasks.lifecycle.redrive_plan import ADVICE


def test_a_redrive_and_its_refusal_stay_with_the_task_whose_button_was_pressed(monkeypatch):
    buttons, viewer, client = {}, MagicMock(), AsyncMock()

    def button(label, press, classes):
        return buttons.setdefault(label, MagicMock(press=press))

    def pick(task):
        steering.show({"task": task, "settled": 1.0, "journal": []})

    async def connect():
        pick("second")
        return client

    monkeypatch.setattr(view, "button", button)
    for widget in ("box", "text"):
        monkeypatch.setattr(view, widget, lambda *_, **__: MagicMock())
    viewer.client, viewer.act = connect, lambda do, _: do()
    viewer.offers.against_redrive.return_value = ""
    client.redrive.return_value = {"redriven": [], "refused": [{"reason": ADVICE}]}
    steering = view.Steering(viewer, "task")
    pick("first")
    asyncio.run(buttons["Redrive"].press())
    client.redrive.assert_awaited_once_with("first")
    assert (steering.refusal.text, buttons["Redrive"].visible) == ("", True)
    viewer.warn.assert_called_once_with(f"The task first cannot be redriven: {ADVICE}")
