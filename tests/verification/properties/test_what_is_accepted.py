"""What a peer accepts it can keep, read back and pass on; what it refuses changes nothing.

A client's bytes go through the real codecs and the whole core, without a process: a task with
its result is accepted, written, run, settled, read back after a restart, and put into the
messages that others get.
"""

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from mesh.core.admission import WIRE_KINDS
from mesh.core.outward import Accuse, Execute, Notify
from mesh.core.restoring import restored_core
from mesh.definitions.limits import DEPTH_LIMIT, ITEMS_LIMIT, VALUE_LIMIT
from mesh.local.ipc.codec import ProtocolError, for_local, for_peer, pack
from mesh.local.messages import Accepted, Ended, JobEnd, LocalJob, Refused, Run, Settled, Submit
from mesh.runtime.local_server.connection import InsideLink
from mesh.runtime.local_server.tasks.tasks import TaskService
from mesh.runtime.workers.attempts import RunningJob, outcome_of
from protocols.identity import text_id
from protocols.machine import Now
from protocols.partitions.commands import ProposeCommits
from protocols.partitions.founding import found
from protocols.partitions.membership.placement import Site
from protocols.partitions.storage.store import Write, Written
from protocols.tasks.commands import HostSkills, JobsEnded, LookUpTask
from protocols.tasks.events import RunJobs, TaskLookedUp
from protocols.tasks.messages import NO_TIME_MS, Assign, Job, Results
from protocols.tasks.skill_specs import SkillSpec
from protocols.wire import BULK_LIMIT, Codec, encode
from simulations.world.store import SimulatedStore
from tests.support.core.lone_core import LoneCore

WIRE = Codec(WIRE_KINDS)


class Peer:
    """The only voter of a mesh's one partition, the way of a client into it, and its disks."""

    def __init__(self, disk=(), image=None):
        lone, self.store = LoneCore(1), SimulatedStore()
        if image is None:
            self.store.apply(found(lone.peer, [Site(lone.peer, "host")], partitions=1))
        else:
            self.store.restore(image)
        self.now = lone.now
        self.core, aside = restored_core(lambda: LoneCore(1, self.store).core, disk, self.now)
        assert aside == []
        self.name = text_id(self.core.peer)
        self.disk, self.events, self.jobs, self.heard = list(disk), [], [], []
        self.desk = TaskService(self, lambda text: None, lambda peer: "peer")
        self.link = InsideLink(self.heard.append)
        self.submit(HostSkills(((SkillSpec("echo", "1", b"{}", b"{}"), 4),)))
        while self.core.partitions.route(0) is None:
            self.now = Now(max(self.now.monotonic_ns, self.core.deadline()), self.now.wall_ns)
            self.core.wake(self.now)
            self._carry_out()
        self.core.check()
        self.events.clear()

    def submit(self, command):
        self.core.submit(command, self.now)
        self._carry_out()

    def _carry_out(self):
        if self.core.has_proposals:
            self.core.submit(ProposeCommits(), self.now)
        for record in self.core.take_records():
            self.disk.append(record.data)
            self.core.recorded(record.number)
        answers = []
        for out in self.core.take_outward():
            assert not isinstance(out, Accuse)
            match out:
                case Execute(Write() as write):
                    answers += [*self.store.apply(write), Written()]
                case Execute(RunJobs(jobs)):
                    self.jobs += jobs
                case Notify(event):
                    self.events.append(event)
        for answer in answers:
            self.submit(answer)

    def flush(self):
        """All is carried out at once."""

    def ask(self, message):
        """Takes a client's message from its bytes; gives what it is answered by, from bytes too."""
        for heard in for_peer().feed(pack(message)):
            if isinstance(heard, Refused):
                return heard
            self.desk.submit(self.link, heard)
        self.tell()
        return self.heard.pop(0)

    def tell(self):
        while self.events:
            self.desk.notify(self.events.pop(0))
        for said in self.heard:
            assert list(for_local().feed(pack(said))) == [said]

    def end(self, value):
        """The agent ends its job with a value; gives the outcome as the core takes it."""
        (run,) = self.jobs
        told = JobEnd(job=1, status="ok", value=value)
        ((end,),) = (heard.ends for heard in for_peer().feed(pack(Ended(ends=[told]))))
        outcome = outcome_of(RunningJob(1, run), end)
        self.submit(JobsEnded(((run.leader, outcome),)))
        self.tell()
        return outcome

    def restarted(self):
        """Another process on its disk."""
        return Peer(self.disk, self.store.copy())

    def stored(self):
        return list(self.core.snapshot()), len(self.disk), self.store.copy()

    def view(self, task):
        self.submit(LookUpTask(1, task))
        (told,) = (each for each in self.events if isinstance(each, TaskLookedUp))
        return told.view


def passed_on(message):
    """A message as another peer decodes it."""
    return WIRE.decode(encode(message), BULK_LIMIT)


def follow(peer, message):
    """Whether a task is accepted; follows it to its end where it is."""
    before = peer.stored()
    answer = peer.ask(message)
    if isinstance(answer, Refused):
        assert (peer.stored(), peer.jobs) == (before, [])
        return False
    assert isinstance(answer, Accepted)
    (task,), (value,) = answer.tasks, message.inputs
    restarted = peer.restarted()
    if message.deadline_ms == NO_TIME_MS:
        assert (restarted.view(task).state, peer.jobs) == ("waiting", [])
        return True
    assert restarted.view(task).state in ("accepted", "running")

    (run,) = peer.jobs
    assert bytes(run.input) == bytes(value)
    local = LocalJob(job=1, task=task, attempt=1, skill="echo", version="1", input=run.input)
    assert list(for_local().feed(pack(Run(jobs=[local])))) == [Run(jobs=[local])]
    job = Job(
        task, run.term, run.attempt, run.input, run.timeout_ms, run.deadline_ms, run.depth,
        run.traceparent, run.parent, run.space, run.principal,
    )  # fmt: skip
    assign = Assign("", run.skill, run.version, (job,))
    assert passed_on(assign) == assign

    outcome = peer.end(value)
    assert passed_on(Results(1, (outcome,))).outcomes == (outcome,)
    (settled,) = (heard for heard in peer.heard if isinstance(heard, Settled))
    assert [(end.state, bytes(end.value)) for end in settled.tasks] == [("done", bytes(value))]
    assert bytes(peer.restarted().view(task).value) == bytes(value)
    return True


def raw(value):
    return msgspec.Raw(encode(value))


def nested(depth):
    return msgspec.Raw(b"\x91" * (depth - 1) + b"\x90")


def submission(peer, value, **more):
    more.setdefault("strategy", "direct")
    return Submit(request=1, skill="echo", inputs=[value], to=peer.name, **more)


@pytest.mark.parametrize(
    ("value", "is_accepted"),
    [
        (nested(DEPTH_LIMIT), True),
        (nested(DEPTH_LIMIT + 1), False),
        (nested(974), False),
        (nested(990), False),
        (nested(5_000), False),
        (raw([0] * (ITEMS_LIMIT - 1)), True),
        (raw([0] * ITEMS_LIMIT), False),
        (raw([0.1] * 900_000), True),
        (raw("x" * (VALUE_LIMIT - 5)), True),
        (raw("x" * (VALUE_LIMIT - 4)), False),
    ],
    ids=lambda value: str(len(value)) if isinstance(value, msgspec.Raw) else "",
)
def test_values_at_the_edges_of_the_limits_go_the_whole_way_or_nowhere(value, is_accepted):
    peer = Peer()
    assert follow(peer, submission(peer, value)) is is_accepted


@pytest.mark.parametrize("value", [nested(DEPTH_LIMIT + 1), raw([0] * ITEMS_LIMIT)], ids=len)
def test_a_result_beyond_a_limit_ends_its_task_with_the_reason(value):
    peer = Peer()
    peer.ask(submission(peer, raw({})))
    peer.end(value)
    (settled,) = (heard for heard in peer.heard if isinstance(heard, Settled))
    assert [end.error_kind for end in settled.tasks] == ["InvalidOutput"]


NUMBERS = st.one_of(
    st.integers(-2, 3),
    st.sampled_from([2**at + by for at in (31, 40, 53, 62, 63, 64) for by in (-1, 0, 1)]),
    st.sampled_from([-(2**at) for at in (31, 40, 53, 62, 63)]),
)
TEXTS = st.one_of(
    st.just(""),
    st.text(max_size=4),
    st.builds(
        str.__mul__, st.sampled_from("xé\x00"), st.sampled_from([32, 64, 65, 128, 129, 201, 5000])
    ),
)
FIELDS = st.fixed_dictionaries(
    {},
    optional={
        **dict.fromkeys(
            ("timeout_ms", "deadline_ms", "retries", "priority", "budget", "depth"), NUMBERS
        ),
        **dict.fromkeys(("traceparent", "parent", "space", "principal"), TEXTS),
        "version": st.one_of(st.just("1"), TEXTS),
        "strategy": st.one_of(st.just("direct"), TEXTS),
        "weights_us": st.lists(NUMBERS, min_size=1, max_size=1),
        "keys": st.lists(TEXTS, min_size=1, max_size=1),
        "requires": st.lists(TEXTS, max_size=2),
    },
)


@settings(max_examples=150, deadline=None)
@given(FIELDS, st.one_of(st.integers(1, 1100).map(nested), TEXTS.map(raw)))
def test_whatever_a_submission_says_it_goes_the_whole_way_or_nowhere(fields, value):
    peer = Peer()
    try:
        message = submission(peer, value, **fields)
        pack(message)
    except (OverflowError, UnicodeEncodeError, ProtocolError):
        return  # no client can say it
    follow(peer, message)
