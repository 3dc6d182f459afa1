"""An id names the peers whose local stores may have its task. Those are asked first, and missed."""

import pytest

from protocols.machine import SECOND_NS
from protocols.partitions.parameters import PartitionParameters
from protocols.signals import DepartureLearned, MemberForgotten, MembersRemembered
from protocols.tasks import commands, events
from protocols.tasks.ids import hint_for, was_drawn_for_local_store
from protocols.tasks.messages import FindTask, FollowTasks, ImportChunk
from tests.support.protocols.members import down
from tests.support.tasks.attempt import Attempt, give_answer, questions
from tests.support.tasks.founded_mesh import HOSTED, founded
from tests.support.tasks.handlers import ask
from tests.support.tasks.mesh import Mesh, hanging, id_of, spec


def seven():
    """Return a mesh in which `a` leads, `b` and `c` follow, and four peers hold no replica."""
    return founded(workers="wxyz", partitions=2)


def call(made, name, key=""):
    (task,) = made.submit(name, spec(key=key or made.drawn_key(name)), is_awaited=True)
    made.run(SECOND_NS)
    return task


def look_up(made, task):
    told = made.look_up("z", task)
    return told.view is None and not told.unavailable


def attach(made, task):
    request = made.send("z", commands.AttachTasks, (task,))
    return made.answer("z", request, events.TasksAttached).unknown == (task,)


def asked(made):
    return "".join(sorted(to for _, to, m in made.sent if isinstance(m, FindTask | FollowTasks)))


@pytest.mark.parametrize("is_unknown", [look_up, attach])
def test_a_miss_asks_all_members_only_for_an_id_that_a_call_may_have(is_unknown):
    made = seven()
    for key, expected in (
        ("a caller's key", "a"),
        (made.drawn_key("a"), "abcwxyz"),
        (made.drawn_key("w"), "abcwxyz"),
        (made.drawn_key("x", is_local=True), "ax"),
    ):
        made.sent.clear()
        assert is_unknown(made, id_of(key))
        assert set(asked(made)) == set(expected)


def test_a_lookup_that_finds_a_call_at_a_keeper_asks_nobody_else():
    made = seven()
    task = call(made, "w")
    made.sent.clear()
    assert made.look_up("z", task).view.state == "done"
    assert set(asked(made)) <= {"a", "w"}


def test_a_lookup_asks_only_the_replicas_while_its_partition_has_no_leader():
    made = seven()
    made.crash("a")
    made.crash("b")
    made.sent.clear()
    assert made.look_up("z", id_of("a caller's key")).unavailable
    assert set(asked(made)) == {"c"}


def test_a_callers_key_that_looks_like_a_drawn_one_is_unknown_while_peers_are_away():
    made = seven()
    ids = [id_of(f"key-{number}") for number in range(50_000)]
    hinted = next(task for task in ids if task.endswith(hint_for(0)))
    marked = next(filter(was_drawn_for_local_store, ids))
    made.crash("c")
    made.crash("w")
    for task in (hinted, marked):
        assert look_up(made, task)
        assert attach(made, task)


def test_a_forgotten_task_is_unknown_while_a_replica_that_its_id_does_not_name_is_away():
    made = seven()
    made.crash("c")
    assert look_up(made, id_of(made.drawn_key("a")))


@pytest.mark.parametrize("has_key", [False, True])
def test_a_call_at_a_peer_without_replicas_is_unavailable_while_that_is_cut_off(has_key):
    made = seven()
    key = made.drawn_key("w") if has_key else ""
    made.isolate("w")
    (task,) = made.submit("w", spec(key=key), is_awaited=True)
    made.run(SECOND_NS)
    assert "local store of w," in made.look_up("z", task).unavailable
    made.heal()
    assert made.look_up("z", task).view.state == "done"


@pytest.mark.parametrize("has_key", [False, True])
def test_a_forwarded_call_is_found_at_the_peer_that_led_its_partition(has_key):
    made = seven()
    (task,) = made.submit("w", spec(key=made.drawn_key("w") if has_key else ""), is_awaited=True)
    made.run(SECOND_NS)
    made.lead("b")
    assert not made.is_recorded(task)
    assert made.look_up("z", task).view.leader == made["a"].id


def test_the_child_of_a_call_is_found_in_the_local_store_of_its_parent():
    made = founded(hanging, workers="wz")
    made.isolate("w")
    parent = Attempt(made, call(made, "w"))
    (child,) = made["w"].children(parent.call("1"))
    assert made.look_up("z", child).unavailable


@pytest.mark.parametrize("name", "bw")
def test_a_leader_replicates_a_call_at_once_if_its_id_names_other_peers(name):
    made = seven()
    key = made.drawn_key("w")
    made.lead("b")
    assert made.is_recorded(call(made, name, key))


def test_a_call_that_moved_to_the_learner_of_a_mesh_of_two_is_found_there():
    made = founded(founders="ab", workers="ab")
    given = spec(key=made.drawn_key("a"))
    made.crash("a")
    (task,) = made.submit("b", given, again=True, homes=(made["a"].id,), is_awaited=True)
    made.run(SECOND_NS)
    made.start("a")
    assert made.look_up("a", task).view.state == "done"


@pytest.mark.parametrize("name", "abz")
@pytest.mark.parametrize("how", ["look up", "attach"])
def test_a_call_that_moved_in_a_mesh_of_two_is_found_after_a_third_peer_has_joined(name, how):
    settings = PartitionParameters(balance_ns=SECOND_NS, starting_ns=1)
    made = Mesh(*"abz", founders="ab", settings=settings)
    for each in "ab":
        made.start(each, *HOSTED)
    made.lead("a")
    given = spec(key=made.drawn_key("a"))
    (task,) = made.submit("b", given, is_awaited=True)
    made.run(SECOND_NS)
    made.start("z")
    made.run_until(lambda: len(made["a"].partitions.route(0).voters) == 3)
    made.elect()
    assert not made.is_recorded(task)
    if how == "look up":
        assert made.look_up(name, task).view.state == "done"
    else:
        request = made.send(name, commands.AttachTasks, (task,))
        assert not made.answer(name, request, events.TasksAttached).unknown


def test_a_miss_is_unavailable_while_a_member_that_may_have_the_call_is_silent():
    made = seven()
    made.isolate("x", is_noticed=False)
    assert "local store of x," in made.look_up("z", id_of(made.drawn_key("a"))).unavailable


def with_a_question_at_a_peer_that_is_cut_off():
    made = founded(hanging)
    made.isolate("w")
    made.run(3 * SECOND_NS)
    (task,) = made.submit("w", spec("flow"))
    Attempt(made, task).begin(ask("1"))
    (question,) = questions(made, "w").questions
    return made, task, question.id


def refusal_of_answer(made, question):
    return made.answer("b", give_answer(made, "b", question, "yes"), events.GivenAnswered).refusal


def test_a_question_in_the_local_store_of_an_absent_peer_is_not_unknown():
    made, _, question = with_a_question_at_a_peer_that_is_cut_off()
    assert refusal_of_answer(made, question) == "Unreachable"
    request = made.send("b", commands.ListQuestions, question=question)
    assert made.answer("b", request, events.QuestionsListed).silent == (made["w"].id,)
    made.heal()
    assert refusal_of_answer(made, question) == ""
    assert refusal_of_answer(made, "mistyped") == "UnknownQuestion"


def test_a_restarted_peer_misses_the_members_that_it_remembers():
    made, task, question = with_a_question_at_a_peer_that_is_cut_off()
    made.crash("b")
    made.start("b")
    made["b"].command(MembersRemembered(tuple((made[name].id, name) for name in "acw")))
    assert "local store of w," in made.look_up("b", task).unavailable
    assert refusal_of_answer(made, question) == "Unreachable"


@pytest.mark.parametrize("how", ["left", "revoked", "learned"])
def test_a_question_is_unknown_if_the_absent_peer_has_left_or_was_revoked(how):
    made = founded()
    made.crash("w")
    peer = made["w"].id
    made["b"].command(DepartureLearned(peer) if how == "learned" else down(peer, how))
    assert refusal_of_answer(made, "mistyped") == "UnknownQuestion"


def test_a_peer_that_left_and_came_back_is_missed_again():
    made = founded()
    made["b"].command(down(made["w"].id, "left"))
    made.crash("w")
    made.start("w")
    made.crash("w")
    assert refusal_of_answer(made, "mistyped") == "Unreachable"


def test_a_restarted_peer_does_not_miss_the_questions_of_a_replica_that_has_left():
    made = founded()
    made.crash("c")
    made.crash("b")
    made.start("b")
    made["b"].command(DepartureLearned(made["c"].id))
    assert refusal_of_answer(made, "mistyped") == "UnknownQuestion"
    made["b"].command(MemberForgotten(made["c"].id))
    assert refusal_of_answer(made, "mistyped") == "UnknownQuestion"


def with_a_call_that_moved_to_a_peer_without_replicas():
    made = founded(founders="ab", workers="w")
    given = spec(key=made.drawn_key("a"))
    (task,) = made.submit("w", given, is_awaited=True)
    made.run(SECOND_NS)
    assert made.look_up("b", task).view.leader == made["w"].id
    made.crash("w")
    return made, task


def test_any_absent_member_may_have_a_call_of_a_partition_with_one_voter():
    made, task = with_a_call_that_moved_to_a_peer_without_replicas()
    assert "local store of w," in made.look_up("b", task).unavailable


def test_a_member_that_has_left_is_missed_only_for_ids_that_name_it():
    made, task = with_a_call_that_moved_to_a_peer_without_replicas()
    made["b"].command(DepartureLearned(made["w"].id))
    assert not made.look_up("b", task).unavailable


def test_a_keeper_that_was_lost_during_a_search_is_asked_again_when_it_is_back():
    made, task, _ = with_a_question_at_a_peer_that_is_cut_off()
    made.drop = lambda sender, to, message: sender.name == "w"
    made.heal()
    request = made.send("b", commands.LookUpTask, task)
    made.run(SECOND_NS)
    made.isolate("w")
    made.drop = lambda sender, to, message: isinstance(message, FindTask)
    made.run(2 * SECOND_NS)
    made.drop = lambda sender, to, message: isinstance(message, ImportChunk)
    made.heal()
    assert made.answer("b", request, events.TaskLookedUp).view is not None
