"""An operator's change outlasts its peer, and a late copy of it undoes nothing."""

import pytest

from mesh import Refused


def test_a_change_is_sent_again_if_its_peer_goes_away(start):
    mesh = start()
    client = mesh.client
    home = mesh.peer(client.home)
    submit = home.submit

    def dies_on_writing(command):
        refusal = submit(command)
        if getattr(command, "is_write", False):
            mesh.world.after(0, home.stop)
        return refusal

    home.submit = dies_on_writing
    assert client.pause(skill="pack")["changed"]
    assert client.home != home.name
    assert len(client.paused()) == 1


def test_a_late_copy_at_another_peer_undoes_no_newer_change(start):
    client = start(1).client
    client.pause(skill="pack")
    task = client.submit("pack", n=1).id
    for verb, arguments, newer in (
        ("queue.resume", {"skill": "pack"}, lambda: client.pause(skill="pack")),
        ("queue.priority", {"task": task, "priority": 1}, lambda: client.set_priority(task, 2)),
    ):
        revision = client.ask(verb, arguments | {"dry_run": True})["revision"]
        newer()
        with pytest.raises(Refused, match="Conflict"):
            client.ask(verb, arguments | {"revision": revision})
    assert (len(client.paused()), client.task(task)["priority"]) == (1, 2)
