"""Tells a task's leader of a chain before that task's post writes the entries.

So a cancel of the task finds the chain, even if no step has recorded it yet, or ever will
(`tasks/lifecycle/own_posts.py`). A post that comes after the cancel is refused, and writes nothing.
"""

from functools import partial

from protocols.chains.messages import RUNNING, ChainView
from protocols.chains.waits import ChainWaits
from protocols.errors import Refused
from protocols.machine import Now
from protocols.tasks.context import LeaderContext
from protocols.tasks.lifecycle.own_posts import is_stopped, unrecorded_chains
from protocols.tasks.messages import PENDING, PostAnnounced, Redirect, RunAnswer
from protocols.tasks.placement.gate import Gate
from protocols.tasks.state.local_store import LocalStore
from protocols.tasks.state.task import UNFINISHED, Task, steps_of

UNRECORDED_LIMIT = 4096
"""The most chains that a task can have without a step, and that may still be at work."""
KEPT_UNCHECKED, CHECKED_AT_ONCE = 16, 4
"""Beyond the first number of those, each post has this many of the oldest looked up."""


class PostedChains:
    """Records which chains a task is about to post, so that cancelling the task cancels them."""

    def __init__(
        self, context: LeaderContext, gate: Gate, local: LocalStore, waits: ChainWaits
    ) -> None:
        self._store = context.store
        self._outbox = context.outbox
        self._gate = gate
        self._local = local
        self._waits = waits

    def answer(self, link: bytes, post: PostAnnounced, task: Task, now: Now) -> None:
        """Record a chain as posted by the task, or refuse the post, and answer the sender."""
        if not self._local.replicate(task):
            self._outbox.send(link, Redirect(post.request, PENDING))
            return
        try:
            self._adopt(post, task, now)
            answer = RunAnswer(post.request)
        except Refused as error:
            answer = RunAnswer(post.request, error.kind, error.message)
        self._outbox.send(link, answer)

    def _adopt(self, post: PostAnnounced, task: Task, now: Now) -> None:
        if task.ending is not None and 0 < steps_of(task).status.undo_attempt <= post.attempt:
            return  # What an undo step posts must outlast the task.
        if is_stopped(task):
            raise Refused("Cancelled", f"task {task.id} has been stopped, so nothing was posted")
        chains = unrecorded_chains(task, steps_of(task))
        if task.state not in UNFINISHED or post.chain in chains:
            return
        checked = chains[:CHECKED_AT_ONCE] if len(chains) > KEPT_UNCHECKED else []
        for chain in checked:
            self._waits.look_up(chain, partial(self._forget_if_at_rest, task), now)
        is_full = len(chains) >= UNRECORDED_LIMIT
        added = () if is_full else (post.chain,)
        self._note(task, (*chains[len(checked) :], *checked, *added))
        if is_full:
            raise Refused(
                "TooMany",
                f"task {task.id} has posted {UNRECORDED_LIMIT} chains inside steps or before "
                "`ctx.go_on` that may still be at work, which is the limit: wait for some, or give "
                "the post a key, with which its chain does not stop with the task",
            )

    def _forget_if_at_rest(self, task: Task, view: ChainView, _: Now) -> None:
        is_here = self._store.tasks.get(task.id) is task and task.state in UNFINISHED
        if is_here and view.state != RUNNING:
            self._note(task, tuple([each for each in task.account.posts if each != view.chain]))

    def _note(self, task: Task, chains: tuple[bytes, ...]) -> None:
        self._gate.note(task, posts=chains)
        self._gate.write()
