"""Leaders select the tasks of a list."""

from protocols.machine import SECOND_NS
from protocols.tasks.commands import LookUpTask
from protocols.tasks.events import TaskLookedUp
from protocols.tasks.messages import Selection
from protocols.tasks.operations.queries import INPUT_SHOWN_BYTES
from protocols.tasks.parameters import INPUT_KEPT_BYTES
from tests.support.tasks.listing import answer, listed, plain
from tests.support.tasks.mesh import hanging, spec


def ids(made, **only):
    return [view.task for view in listed(made, "a", only=Selection(**only)).views]


def test_each_condition_narrows_the_list_at_every_leader():
    made = plain("a", "b")
    (old,) = made["b"].submit(spec(principal="ada", key="Straße"))
    made.run(SECOND_NS)
    (new,) = made["a"].submit(spec())
    assert ids(made, skill="echo") == [new, old]
    assert ids(made, skill="ech") == []
    assert ids(made, principal="ada") == ids(made, text="STRASSE") == [old]
    assert ids(made, since_ns=made.view(new).accepted_wall_ns) == [new]
    assert ids(made, text=new[2:9], principal="ada") == []


def test_a_list_is_narrowed_by_key_tags_and_latest_time():
    made = plain("a", "b")
    red, small = ("colour", "red"), ("size", "small")
    (old,) = made["b"].submit(spec(key="order-1", tags=(red, small)))
    made.run(SECOND_NS)
    (new,) = made["a"].submit(spec(key="order-12", tags=(red,)))
    assert ids(made, key="order-1") == ids(made, tags=(red, small)) == [old]
    assert ids(made, tags=(red,)) == [new, old]
    assert ids(made, tags=(("colour", "small"),)) == []
    assert ids(made, until_ns=made.view(new).accepted_wall_ns) == [old]
    assert made.view(new).tags == (red,)


def test_pages_of_tasks_that_were_accepted_at_one_instant_have_each_once():
    made = plain("a", "b")
    keys = {name: [made.key_in(at) for _ in range(7)] for at, name in enumerate("ab")}
    requests = {name: made.offer(name, *[spec(key=key) for key in keys[name]]) for name in keys}
    tasks = [task for each in requests.items() for task in made.answer(*each).tasks]
    assert len({made.view(task).accepted_wall_ns for task in tasks}) == 1
    seen, before = [], None
    while views := listed(made, "a", limit=4, only=Selection(before=before)).views:
        seen += [view.task for view in views]
        before = (views[-1].accepted_wall_ns, views[-1].task)
    assert sorted(seen) == sorted(tasks)


def test_a_run_is_a_task_with_all_below_it():
    made = plain("a", "b")
    top, other = made["b"].submit(spec(), spec())
    (child,) = made["b"].submit(spec(parent=top))
    (grandchild,) = made["b"].submit(spec(parent=child))
    assert set(ids(made, run=top)) == {top, child, grandchild}
    assert set(ids(made, roots=True)) == {top, other}
    cut = listed(made, "a", limit=2, only=Selection(run=top))
    assert ({view.task for view in cut.views}, cut.left) == ({top, child}, 1)


def input_of(made, task):
    made.request += 1
    return answer(made, "a", LookUpTask(made.request, task), TaskLookedUp).view.input


def test_any_peer_is_shown_an_input_unless_it_is_large():
    made = plain("a", "b")
    made["a"].run = made["b"].run = hanging
    tasks = made["b"].submit(spec(value=7), spec(value="x" * INPUT_SHOWN_BYTES))
    assert [input_of(made, task) for task in tasks] == [b"\x07", b""]


def test_a_small_input_stays_when_its_task_has_ended():
    made = plain("a", "b")
    tasks = made["b"].submit(spec(value=7), spec(value="x" * INPUT_KEPT_BYTES))
    made.run(SECOND_NS)
    assert [made["b"].view(task).state for task in tasks] == ["done", "done"]
    assert [input_of(made, task) for task in tasks] == [b"\x07", b""]
