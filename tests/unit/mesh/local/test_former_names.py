"""A member that has become private still answers to its former name."""

from unittest.mock import patch

import pytest

from mesh import AsyncClient, Client, Context
from mesh.local.former_names import former_names


@former_names("count", stop="_halt")
class Machine:
    def __init__(self):
        self._count = 3

    def _halt(self):
        return "halted"

    def run(self):
        return self._halt(), self._count


class Stubborn(Machine):
    def stop(self):
        return f"not {super().stop()}"


def test_a_former_name_works_but_is_not_listed():
    assert (Machine().count, Machine().stop(), Machine.stop(Machine())) == (3, "halted", "halted")
    assert [name for name in dir(Stubborn()) if name[0] != "_"] == ["run"]


def test_an_override_a_patch_and_an_assignment_of_a_former_name_take_effect():
    assert Stubborn().run() == ("not halted", 3)
    machine = Machine()
    for target in (Machine, machine):
        with patch.object(target, "stop", return_value="patched"):
            assert machine.run() == ("patched", 3)
    with patch.object(machine, "count", 5):
        assert machine.run() == ("halted", 5)
    assert machine.run() == ("halted", 3)
    machine.count = 4
    assert machine.run() == ("halted", 4)


@pytest.mark.parametrize("cls", [Context, Client, AsyncClient])
def test_each_former_name_of_a_method_stands_for_a_member(cls):
    hidden = set(dir(cls)) - set(dir(object.__new__(cls)))
    set_in_init = {"changes_asked", "listed_writes", "meter", "written_to"}
    assert "wait_for" in hidden
    for name in hidden - set_in_init:
        assert callable(member := getattr(cls, name)) or isinstance(member, property), name
