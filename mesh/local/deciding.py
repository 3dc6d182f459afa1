"""The arguments and the result of `Client.decide`, in which peers vote on a skill's result."""

import os
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import cached_property
from pathlib import Path
from types import NoneType
from typing import Any, TypedDict

import msgspec
from msgspec import UNSET, UnsetType

from mesh.definitions.replay_rules import Rule
from mesh.local import mesh_warnings
from mesh.local.errors import Refused
from mesh.local.ipc.value_encoding import SHARED, made_plain
from mesh.local.options import SkillLike, milliseconds, skill_named
from mesh.local.parsing.durations import Duration, checked_seconds

_COMPARED = msgspec.structs.replace(SHARED, keeps_types=False)
"""The style in which options are encoded. They are compared with a certificate's plain values."""
CLOSE_S = 60.0
"""How long voters may take by default."""
AFTERWARDS_S = 30.0
"""How much longer than a ballot's own deadline a client waits for its outcome."""
QUEUE_S = 24 * 3600.0
"""How long a vote without a deadline may wait for its turn."""
LACKS_PROVIDER, LACKS_ANSWERS = "provider", "answers"
"""The values of ``lacks`` in a peer's answer, if the silent voters could have certified it."""
NOTES = "notes"
"""The key in a peer's answer for the warnings that its own voter has received. They cast no doubt
on the decision."""
SHARED_SOURCES = "shared"
"""The key in a peer's answer for the shared sources that alone kept the vote from being
certified."""
SHARED_SOURCE, NO_WINNER = "SharedSource", "NoWinner"
"""The kinds of error for a vote that only shared sources kept from being certified, and for reading
the `choice` of a vote without a winner."""
WON = ("certified", "answered")
"""The statuses of the decisions that have a choice."""
PRINCIPAL_PREFIX, UNKNOWN_PARTIES = "principal:", "unknown parties"
"""How a decision names the sources that are not peers."""
_ADDED = {
    **dict.fromkeys(("choice", "invalid", "unanswered", "warning"), Rule.DECISION_CHOICE),
    **dict.fromkeys(("independent", "sources", "relies_on"), Rule.DECISION_SOURCES),
    "why": Rule.DECISION_WHY,
}
"""For each field that was added to `Decision` later, the replay rule under which a workflow's
decisions include it."""


class Choices(TypedDict, total=False):
    """The keyword arguments that configure a vote. `Client.decide` describes each."""

    voters: int | None
    rule: str
    distinct: str | Iterable[str]
    options: Iterable[Any]
    compare: str
    close: Duration | None
    deadline: Duration | None
    independent: bool | None
    on: str | None


class Vote(msgspec.Struct, frozen=True, kw_only=True):
    """One peer's vote in a `Decision`.

    Attributes:
        peer: The voter's name, or its id if the name is not known.
        id: The voter's peer id.
        answer: The result of the skill at this voter, or its field ``on``, in the normalised form
            in which answers were compared. It is None if the voter abstained or contradicted
            itself. An invalid answer is as the voter gave it.
        confidence: The confidence that the voter reported, from 0 to 1, or None. It does not affect
            the weight of the vote.
        abstains: Whether the voter had no answer.
        contradicts: The two different answers that the voter signed, if it cheated in this way. Its
            vote is then not counted.
    """

    peer: str
    id: str = ""
    answer: Any = None
    confidence: float | None = None
    abstains: bool = False
    contradicts: list[Any] = []
    _agent: str | UnsetType = msgspec.field(default=UNSET, name="agent")
    _whole: Any = msgspec.field(default=UNSET, name="whole")
    __mesh_added_fields__ = ("_agent", "_whole")

    def __repr__(self) -> str:
        return _repr(self)

    @property
    def agent(self) -> str:
        """The name of the agent that has answered, as the voter has signed it, or ""."""
        return "" if self._agent is UNSET else self._agent

    @property
    def whole(self) -> Any:
        """In a vote with ``on=``, the whole result as the voter gave it. Otherwise `answer`.

        The longest fields of a result of more than 4 KiB are shortened, and end with their size. It
        is None if the certificate lacks the result, or if the result contradicts the vote.
        """
        return self.answer if self._whole is UNSET else self._whole


def _repr(struct: msgspec.Struct) -> str:
    fields = zip(struct.__struct_encode_fields__, msgspec.structs.astuple(struct), strict=True)
    shown = ", ".join(f"{name}={it!r}" for name, it in fields if it is not UNSET)
    return f"{type(struct).__name__}({shown})"


class LookAlikes(msgspec.Struct, frozen=True, kw_only=True):
    """Two answers in a vote that look almost the same, but were counted as different.

    Attributes:
        answers: The two answers.
        difference: A description of how they differ.
    """

    answers: list[Any]
    difference: str


class Decision(msgspec.Struct, frozen=True, kw_only=True, dict=True):
    """The result of `Client.decide`: the answer that won the peers' vote, and how it won.

    Attributes:
        outcome: The leading answer, in the normalised form in which answers were compared. It is
            None if the vote is undecided. To act on the answer, use `choice`.
        status: ``certified`` if dishonest voters cannot have changed the outcome, ``leaning`` if
            an answer leads but they could have, or ``undecided`` if none leads. It is
            ``answered`` if the vote was escalated and people gave the outcome.
        margin: The number of votes by which the outcome leads the runner-up. Under the rule
            ``median``, it is the number of numeric answers.
        needed: The value that `margin` must exceed, so that neither dishonest voters nor missing
            ones could have changed the outcome.
        votes: The `Vote` of each voter that is included in the certificate.
        dissent: The votes for answers other than the outcome, including the `invalid` ones.
        missing: The voters whose answers are not in the certificate.
        rule: The voting rule that was applied, such as ``majority``.
        tolerates: The number of dishonest voters that the vote tolerates.
        honest_majority: Whether more than half of the honest voters chose the outcome, no matter
            which voters are dishonest.
        compared: The name of the rule that decided which answers count as equal; see
            docs/contribute/certificate.md.
        look_alikes: Pairs of answers that differ only slightly, which may explain why the vote is
            undecided.
        ballot: The id of this vote.
        certificate: The signed proof of the decision. Anyone can verify it with only the mesh's
            public key, ``root.pub``.
    """

    outcome: Any
    status: str
    margin: int
    needed: int
    votes: list[Vote]
    dissent: list[Vote] = []
    missing: list[str] = []
    rule: str = ""
    tolerates: int = 0
    honest_majority: bool = False
    compared: str = ""
    look_alikes: list[LookAlikes] = []
    ballot: str = ""
    certificate: bytes = b""
    _choice: Any = msgspec.field(default=UNSET, name="choice")
    _invalid: list[Vote] | UnsetType = msgspec.field(default=UNSET, name="invalid")
    _unanswered: list[str] | UnsetType = msgspec.field(default=UNSET, name="unanswered")
    _warning: str | UnsetType = msgspec.field(default=UNSET, name="warning")
    _independent: bool | UnsetType = msgspec.field(default=UNSET, name="independent")
    _sources: dict[str, list[str]] | UnsetType = msgspec.field(default=UNSET, name="sources")
    _relies_on: list[str] | UnsetType = msgspec.field(default=UNSET, name="relies_on")
    _why: str | UnsetType = msgspec.field(default=UNSET, name="why")
    _leading: Any = msgspec.field(default=UNSET, name="leading")
    _on: str | UnsetType = msgspec.field(default=UNSET, name="on")
    __mesh_added_fields__ = tuple(f"_{name}" for name in (*_ADDED, "leading", "on"))

    def __repr__(self) -> str:
        return _repr(self)

    def __bool__(self) -> bool:
        """Raises `TypeError`, because ``if decision:`` would be true whatever the outcome."""
        if self._leading is UNSET:  # Its run is from before `Rule.WINNERS`.
            return True
        raise TypeError("a decision is neither true nor false: test its `choice`")

    @cached_property
    def choice(self) -> Any:
        """The winning option as the caller gave it, or else as most of its voters spelled it.

        Reading it raises `Refused` with the kind ``NoWinner``, unless the vote is certified or a
        person has answered. In JSON it is then null.
        """
        # A decision without `leading` belongs to a run from before `Rule.WINNERS`.
        if self._leading is not UNSET and self.status not in WON:
            raise Refused(
                NO_WINNER,
                f"{self.why or f'the vote is {self.status}'}, so it has no choice: pass "
                "escalate=True to ask a person, check `is_certified` first, or read `leading` for "
                "the answer that is ahead",
            )
        return self.outcome if self._choice is UNSET else self._choice

    @property
    def leading(self) -> Any:
        """The answer that is ahead, spelled like `choice`, or None if the vote is undecided.

        Unless the vote is certified, a dishonest or a missing voter may have put it there.
        """
        return self.choice if self._leading is UNSET else self._leading

    @cached_property
    def invalid(self) -> list[Vote]:
        """The answers that could not be counted, such as those that are none of the options.

        Each raises `needed` like a missing voter, and prevents unanimity.
        """
        return [] if self._invalid is UNSET else self._invalid

    @cached_property
    def unanswered(self) -> list[str]:
        """The voters whose skill failed or ran out of time. They raise `needed`.

        In an `independent` vote, so do those whose answer is not counted because it shares a source
        with an equal one.
        """
        return [] if self._unanswered is UNSET else self._unanswered

    @cached_property
    def warning(self) -> str:
        """A reason to doubt the decision, or an empty text.

        It says so if a restored mesh has decided with fewer electors than before.
        """
        return "" if self._warning is UNSET else self._warning

    @cached_property
    def independent(self) -> bool:
        """Whether answers that share a source were counted only once."""
        return self._independent is True

    @cached_property
    def sources(self) -> dict[str, list[str]]:
        """The parties that each voter's answer relies on, by the voter's name.

        They are the voter itself, every other peer that ran, led or stored its task or one of its
        calls, and ``principal:NAME`` for each worker token that ran one. ``unknown parties`` stands
        for any that could not be traced.
        """
        return {} if self._sources is UNSET else self._sources

    @cached_property
    def relies_on(self) -> list[str]:
        """The `sources` that so many answers share that each could have decided the vote alone.

        The outcome is only as trustworthy as they are, even if it is certified. The list is empty
        unless the vote was held with ``independent=False``.
        """
        return [] if self._relies_on is UNSET else self._relies_on

    @cached_property
    def why(self) -> str:
        """A sentence that says why the vote is not certified, or an empty text if it is."""
        return "" if self._why is UNSET else self._why

    @property
    def on(self) -> str | None:
        """The field of the answers that the vote was on, or None if it compared all of them."""
        return None if self._on is UNSET else self._on

    @property
    def is_certified(self) -> bool:
        """Whether the outcome is certified, so that dishonest voters cannot have changed it.

        That holds for as many of them as `tolerates` says, which is 0 with fewer than four voters.
        It does not hold against the parties in `relies_on`.
        """
        return self.status == "certified"

    def save(self, path: str | os.PathLike[str]) -> Path:
        """Writes the decision's signed certificate to a file, which `mesh verify` can check."""
        file = Path(path)
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(self.certificate)
        return file


def decision_of(answer: Any) -> Decision:
    """Return the decision in a peer's answer."""
    return msgspec.convert(answer, Decision)


def read_decision(answer: Any, warn: Callable[[str], None] = mesh_warnings.warn) -> Decision:
    """Return the decision in a peer's answer, and pass on the warnings that came with it."""
    for text in answer.get(NOTES, ()):
        warn(text)
    return decision_of(answer)


def unless_shared(answer: dict[str, Any]) -> dict[str, Any]:
    """Return a peer's answer unchanged, for a vote whose caller did not set ``independent``.

    Raises:
        Refused: The vote is uncertified only because its voters share sources.
    """
    if SHARED_SOURCES in answer:
        raise Refused(SHARED_SOURCE, shared_text(answer))
    return answer


def shared_text(answer: Mapping[str, Any]) -> str:
    """Say which shared sources have kept a vote from being certified, and what to do."""
    return (
        f"the vote on {answer['skill']} is not certified, only because several voters rely on "
        f"{', '.join(answer[SHARED_SOURCES])}: trust that with independent=False (`mesh decide "
        "--no-independent`), or host the skill and those that it calls at every elector"
    )


def with_option(decision: Decision, options: Sequence[Any]) -> Decision:
    """Return a decision whose `choice` is the caller's own object, such as an enum's member."""
    leading = decision.leading
    plain = msgspec.to_builtins(made_plain(list(options), _COMPARED), str_keys=True)
    # A decision that an early run has recorded has only the normalised outcome.
    for form in (_exactly, _roughly):
        found = [own for own, it in zip(options, plain, strict=True) if form(it) == form(leading)]
        if len(found) == 1 and leading is not None:
            leading = found[0]
            break
    choice = leading if decision.status in WON else None
    return msgspec.structs.replace(decision, _choice=choice, _leading=leading)


def _exactly(value: Any) -> object:
    return isinstance(value, bool), value


def _roughly(value: Any) -> object:
    return [*filter(str.isalnum, str(value).casefold())]


def in_form_of(decision: Decision, mesh_version: int) -> Decision:
    """Return a decision that is encoded and printed as in a mesh version, with all attributes.

    A run that began in that version may have passed it to a step, whose fingerprint must stay the
    same.
    """
    if not Rule.WINNERS.holds_in(mesh_version):
        decision = msgspec.structs.replace(decision, _choice=decision.leading, _leading=UNSET)
    if decision.on is None and not Rule.VOTERS_AGENTS.holds_in(mesh_version):
        decision = msgspec.structs.replace(
            decision, votes=_unnamed(decision.votes), dissent=_unnamed(decision.dissent),
            _invalid=UNSET if decision._invalid is UNSET else _unnamed(decision.invalid),  # noqa: SLF001
        )  # fmt: skip
    later = [name for name, rule in _ADDED.items() if not rule.holds_in(mesh_version)]
    earlier = msgspec.structs.replace(decision, **{f"_{name}": UNSET for name in later})
    vars(earlier).update({name: getattr(decision, name) for name in later})
    return earlier


def _unnamed(votes: Iterable[Vote]) -> list[Vote]:
    return [msgspec.structs.replace(vote, _agent=UNSET) for vote in votes]


def with_caseless_ids(ballot: Mapping[str, Any]) -> dict[str, Any]:
    """Return the ``compare`` argument that a run from before `Rule.CASED_IDS` began with."""
    is_text = ballot["compare"] in ("", "text") and ballot["rule"] != "median"
    return {"compare": "text-2"} if is_text else {}


def timing(
    skill: SkillLike,
    ballot: Mapping[str, Any],
    deadline: float | None,
    close: Duration | None,
    *,
    needs_all: bool,
) -> tuple[dict[str, Any], float]:
    """Return a vote's arguments for queueing, early closing and rollbacks, and the time to wait.

    These arguments are not part of a step's fingerprint, which has ``independent`` only if true.
    """
    total_ms = ballot["deadline_ms"] + (0 if deadline else milliseconds(QUEUE_S))
    arguments = {
        "total_ms": total_ms,
        "may_close_early": not needs_all,
        "is_version_implied": not isinstance(skill, str),
        "independent": ballot.get("independent", False),
    }
    if not (close or deadline):
        arguments["deadline_ms"] = 0  # The peer then gives voters their skill's timeout.
    return arguments, total_ms / 1000 + AFTERWARDS_S


def wanted(
    skill: SkillLike,
    inputs: Mapping[str, Any] | None,
    *,
    voters: int | None = None,
    rule: str = "majority",
    distinct: str | Iterable[str] = "peer",
    options: Iterable[Any] = (),
    compare: str = "",
    close: Duration | None = None,
    deadline: Duration | None = None,
    independent: bool | None = None,
    on: str | None = None,
) -> dict[str, Any]:
    """Return the arguments of the request ``decide``.

    Raises:
        TypeError: `skill` is neither a name nor a decorated function, or `on` is not a string.
        ValueError: The number of voters or a duration is out of range, or `on` is empty.
    """
    if on == "" or type(on) not in (str, NoneType):
        error = ValueError if on == "" else TypeError
        raise error(f'on= takes the name of one field, such as "verdict", not {on!r}')
    if (voters or 0) < 0:
        raise ValueError("voters must not be below zero")
    close_s = checked_seconds("close", close or 0) or CLOSE_S
    deadline_s = checked_seconds("deadline", deadline or 0) or close_s + max(30.0, close_s / 2)
    name, version = skill_named(skill)
    arguments = {
        "skill": name,
        "version": version,
        "input": made_plain(dict(inputs or {}), SHARED),
        "rule": rule,
        "compare": compare,
        "options": made_plain(list(options), _COMPARED),
        "voters": voters or 0,
        "distinct": [distinct] if isinstance(distinct, str) else list(distinct),
        "close_ms": milliseconds(min(close_s, deadline_s)),
        "deadline_ms": milliseconds(deadline_s),
    }
    if independent is None or independent:  # Other votes keep their fingerprints.
        arguments["independent"] = True
    if on is not None:
        arguments["on"] = on
    return arguments
