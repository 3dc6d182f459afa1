# Made of mesh/client/calls/async_decisions.py by `make unasync`: change that one.
"""The client's method that holds votes, for synchronous code."""

from collections.abc import Iterable, Mapping
from typing import Any

from mesh.client.generated.submitting import SubmittingCalls
from mesh.definitions.limits import PEOPLE
from mesh.local.deciding import (
    Decision,
    read_decision,
    timing,
    unless_shared,
    wanted,
    with_option,
)
from mesh.local.errors import Refused
from mesh.local.escalating import (
    Escalate,
    escalation_of,
    needs_all,
    put_after,
    settled,
    task_of,
)
from mesh.local.ipc.codec import encode_arguments
from mesh.local.messages import Ask
from mesh.local.options import SkillLike
from mesh.local.parsing.durations import Duration, optional_seconds
from mesh.local.verbs import may_repeat


class DecisionCalls(SubmittingCalls):
    """The methods of `Client` that have the electors decide."""

    def decide(
        self,
        skill: SkillLike,
        input: Mapping[str, Any] | None = None,
        *,
        voters: int | None = None,
        rule: str = "majority",
        distinct: str | Iterable[str] = "peer",
        options: Iterable[Any] = (),
        compare: str = "",
        close: Duration | None = None,
        deadline: Duration | None = None,
        escalate: bool | Escalate = False,
        independent: bool | None = None,
        on: str | None = None,
    ) -> Decision:
        """Has several peers run a skill independently, and decides the result by their vote.

        The peers that may vote are called the mesh's electors, and one such vote is a ballot.

        Args:
            skill: The skill that each voter runs.
            input: The skill's keyword inputs.
            voters: The number of electors that vote. By default all of them do.
            rule: ``majority``, ``supermajority:2/3``, ``unanimous`` or ``median``.
            distinct: What must differ between any two voters: ``peer``, or a label prefix, such as
                ``model`` for the labels ``model:…``.
            options: The valid answers. By default any answer is valid.
            compare: How answers are compared: ``text`` (the default, which ignores whitespace
                and case) or ``exact``. Without `options`, a word that has a digit keeps its case.
            close: How long voters have to answer. The default is one minute, or without a
                `deadline` the skill's ``timeout`` if that is longer.
                Unless it is less, waiting for a slot does not count.
            deadline: The time after which the ballot is abandoned, including its
                time in the queue. By default, a vote waits for its turn for up to a day.
            escalate: If True, people are asked unless the vote is certified, and their answer is
                the outcome. An `Escalate` sets further conditions and says whom to ask. This call
                waits for the answer.
            independent: By default, equal answers count only once if they rely on the same peer or
                worker token, and a vote that fails only for that reason raises. True returns such
                a vote, uncertified. False counts all answers, and `Decision.relies_on` then names
                each party that could have decided alone.
            on: The one top-level field of the answers that is compared, such as ``verdict``. Its
                value is the choice, and `options` and ``median`` apply to it. Each vote keeps its
                `whole` answer.

        Raises:
            Refused: The ballot cannot be held, or ended without a decision. The kind is
                ``SharedSource`` for voters that share a source.
            TaskFailed: People were asked, and nobody answered in time.
            TimeoutError: The peer did not answer.
        """
        when, options = escalation_of(escalate), list(options)
        deadline = optional_seconds("deadline", deadline or None)
        arguments = wanted(
            skill, input, voters=voters, rule=rule, distinct=distinct, options=options,
            compare=compare, close=close, deadline=deadline, independent=independent, on=on,
        )  # fmt: skip
        times, longest = timing(skill, arguments, deadline, close, needs_all=needs_all(when))
        busy_s, is_stated = 0 if deadline else longest, independent is not None
        held = self._hold_ballot(arguments | times, longest, busy_s, is_stated=is_stated)
        put = put_after(arguments, held, when)
        if put is not None and when is not None:
            held = settled(held, self.call(PEOPLE, **task_of(put, when)))
        assert isinstance(held, Decision), "a refusal is raised"
        return with_option(held, options)

    def _hold_ballot(
        self, arguments: dict[str, Any], patience: float, busy_s: float, *, is_stated: bool
    ) -> Decision | Refused:
        ask = Ask(request=0, verb="decide", arguments=encode_arguments(arguments))
        try:
            told = self._request_patiently(
                ask, busy_s, "Busy", patience, is_repeatable=may_repeat("decide", arguments)
            )
            return read_decision(told if is_stated else unless_shared(told))
        except Refused as refused:
            return refused
