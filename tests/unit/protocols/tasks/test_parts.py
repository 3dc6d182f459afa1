"""A part that is registered is notified, and every part of the engine is registered."""

from collections import Counter
from inspect import isabstract

from protocols.machine import Now
from protocols.tasks.parameters import NEVER
from protocols.tasks.parts import Part, Parts, TimedPart
from tests.support.tasks.founded_mesh import founded


class Listener(Part):
    def __init__(self, name, heard):
        self.name, self.heard = name, heard

    def specs_changed(self, now):
        self.heard.append(f"{self.name}: specs")

    def hosts_changed(self, now):
        self.heard.append(f"{self.name}: hosts")

    def deadline(self):
        return 5


def engine_classes_below(base):
    for kind in base.__subclasses__():
        if kind.__module__.startswith("protocols.") and not (kind is TimedPart or isabstract(kind)):
            yield kind
        yield from engine_classes_below(kind)


def test_every_part_of_the_engine_is_registered_once(monkeypatch):
    registered, register = {}, Parts.register

    def recording(self, *parts):
        registered.setdefault(self, Counter()).update(map(type, parts))
        register(self, *parts)

    monkeypatch.setattr(Parts, "register", recording)
    founded()
    assert next(iter(registered.values())) == Counter(engine_classes_below(Part))


def test_parts_hear_of_hosts_after_all_have_heard_of_the_cause():
    parts, heard = Parts(), []
    parts.register(Listener("b", heard), Part(), Listener("a", heard))
    parts.specs_changed(Now(0, 0))
    assert heard == ["b: specs", "a: specs", "b: hosts", "a: hosts"]


def test_the_deadline_is_the_earliest_of_both_kinds_of_parts():
    parts, timed = Parts(), TimedPart()
    assert parts.deadline() == NEVER
    parts.register(Listener("a", []), timed)
    timed.due = 7
    assert parts.deadline() == 5
    timed.due = 3
    assert parts.deadline() == 3
