"""What the holder of an access token may do; see docs/design/trust.md#access-tokens."""

import re
import unicodedata
from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from mesh.definitions.limits import AMOUNT_LIMIT, CALLER, PEOPLE, UNITS
from mesh.local.amounts import REQUESTS, budget_of, by_unit, rate_of

ANY = "*"
TOKEN_PREFIX = "mesh_token_"  # noqa: S105
TOKEN_LIMIT = 4096
"""The most characters in a token, which has to fit into an HTTP header."""
NAME_LIMIT, PATTERN_LIMIT = 128, 512
DEFAULT_LIFETIME, LIFETIME_LIMIT_S = "30d", 3650 * 86_400
WORKERS_LIFETIME = "365d"
BOARD_FIELDS, BOARD_PREFIXES_LIMIT = ("board_read", "board_write"), 64
LATER_FIELDS = ("locks", "votes", "parts", "sends")
"""The fields that a `Welcome` carries apart from the grant, as its `rights`."""
OWN_QUESTIONS = "mesh.own-questions"
"""The role that represents the right `Grant.answers`. Stored tokens contain this name."""
OWN_STEPS = "mesh.own-steps"
"""The role that represents the right `Grant.steps`. Stored tokens contain this name."""
RIGHT_ROLES = (OWN_QUESTIONS, OWN_STEPS)
NAME_THE_SKILLS = (
    "a token that is not read-only must name the skills that it may call, with '*' for all and '' "
    "for none"
)
LEASES_LIMIT, ALL_LEASES_LIMIT = 64, 5000
"""The leases that the tokens of one principal may hold at once, and those of all principals."""
LEASE_LIMIT_S = 3600
"""For how long a token may acquire or renew a lease at a time."""
_PATTERN = (r"[^*]*\*?", "a name, or a prefix followed by *")
_FORMS = {
    "skills": _PATTERN,
    "topics": _PATTERN,
    "votes": _PATTERN,
    "parts": _PATTERN,
    "actors": (r"(?!:)[^*:]*\*?:(?=.)[^*]*\*?", "TYPE:KEY, where each half may end in *"),
    "sends": (r"(?!:)[^*:]*\*?:(?=.)[^*]*\*?", "SKILL:MESSAGE, where each half may end in *"),
    "roles": (r"[a-z0-9][a-z0-9._-]{0,63}", "up to 64 lower-case letters, digits, ., _ or -"),
}


class Grant(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The permissions of one token. A pattern is an exact name, or a prefix followed by ``*``.

    Attributes:
        id: Identifies the token in listings and logs. It is not secret.
        name: What the token is for. Many tokens can share a name.
        principal: The owner of the token's runs, which is also charged for them. The default is
            `name`.
        person: The name under which a run's history records this token's actions. The default is
            `name`.
        skills: The patterns of the skills that it may call.
        topics: The patterns of the topics to which it may publish.
        actors: The actors that it may address, as ``TYPE:KEY``, where both halves are patterns.
            If there are none, it may address the key `principal`, and the keys that start with
            ``PRINCIPAL/``.
        roles: The roles whose questions it may answer.
        budget: The principal's spending limits, as `mesh.local.amounts.budget_of` returns them.
        budget_asks: Whether people are asked when the budget runs out.
        rate: The limit on its requests, such as ``60/min``, or None.
        expiry: When it stops working, in seconds since 1970.
        read_only: Whether it may only read.
        all_runs: Whether it may see and control the runs of every principal.
        workers: For a worker token, the limit on what its workers may host. An empty limit allows
            everything. It is unset for other tokens. Clients cannot use a worker token.
        board_read: The prefixes of the blackboard under which it may read, watch and search. Each
            ends with a slash. It is unset if there are none.
        board_write: The same for writing and deleting, which does not include reading.
        restricted: Set for a worker token whose handlers may do only what the other fields grant.
            Its `roles` are those that they may ask.
        locks: The prefixes of the names of the leases that it may hold. Each ends with a slash. It
            is unset if there are none.
        votes: The patterns of the skills on which it may hold votes. It is unset if there are none.
        parts: The patterns of the parts that a restricted worker may contribute to joins. If it
            is unset, all names are allowed.
        sends: The messages that it may send to the runs of any principal, as ``SKILL:MESSAGE``,
            where both halves are patterns. It is unset if there are none.
    """

    id: str = ""
    name: str
    principal: str = ""
    person: str = ""
    skills: tuple[str, ...] = ()
    topics: tuple[str, ...] = ()
    actors: tuple[str, ...] = ()
    roles: tuple[str, ...] = ()
    budget: tuple[int, ...] | None = None
    budget_asks: bool = False
    rate: str | None = None
    expiry: int = 0
    read_only: bool = False
    all_runs: bool = False
    workers: tuple[str, ...] | msgspec.UnsetType = msgspec.UNSET
    board_read: tuple[str, ...] | msgspec.UnsetType = msgspec.UNSET
    board_write: tuple[str, ...] | msgspec.UnsetType = msgspec.UNSET
    restricted: bool | msgspec.UnsetType = msgspec.UNSET
    locks: tuple[str, ...] | msgspec.UnsetType = msgspec.UNSET
    votes: tuple[str, ...] | msgspec.UnsetType = msgspec.UNSET
    parts: tuple[str, ...] | msgspec.UnsetType = msgspec.UNSET
    sends: tuple[str, ...] | msgspec.UnsetType = msgspec.UNSET

    def __post_init__(self) -> None:
        """Fill in the principal and the person from the name."""
        for field in ("principal", "person"):
            if getattr(self, field) == "":
                msgspec.structs.force_setattr(self, field, self.name)

    def check(self) -> None:
        """Validates the fields of this grant, and raises `ValueError` if one is invalid."""
        for field in ("name", "principal", "person"):
            _check_text(field, getattr(self, field), NAME_LIMIT)
        if "/" in self.principal or ANY in self.principal:
            raise ValueError(
                "a token's principal, which is its name by default, must not contain / or *"
            )
        for field, (form, advice) in _FORMS.items():
            for pattern in getattr(self, field) or ():
                _check_text(field, pattern, PATTERN_LIMIT)
                if not re.fullmatch(form, pattern):
                    raise ValueError(f"{pattern!r} is not valid in a token's {field}: use {advice}")
        for field in (*BOARD_FIELDS, "locks"):
            _check_prefixes(field, getattr(self, field) or ())
        if self.restricted and (not self.workers or self.all_runs or self.read_only):
            raise ValueError("a restricted worker token must name the skills that it may host")
        if self.parts is not msgspec.UNSET and not self.restricted:
            raise ValueError("only a restricted worker token can be limited to some parts")
        if self.rate is not None and rate_of(self.rate).unit != REQUESTS:
            raise ValueError("a token's rate counts requests; use a budget to limit model tokens")
        limits = (0,) * len(UNITS) if self.budget is None else self.budget
        if len(limits) != len(UNITS) or not all(0 <= each <= AMOUNT_LIMIT for each in limits):
            raise ValueError(f"a token's budget needs an amount for each of {', '.join(UNITS)}")

    @property
    def answers(self) -> bool:
        """Whether the token may answer the questions of its own runs.

        That covers the questions that name one of its roles, or no role.
        """
        return OWN_QUESTIONS in self.roles

    @property
    def steps(self) -> bool:
        """Whether the token may look inside its principal's runs. `all_runs` allows that too."""
        return OWN_STEPS in self.roles

    @property
    def named_roles(self) -> tuple[str, ...]:
        """Internal. The token's roles, without those that stand for rights such as `answers`."""
        return tuple(role for role in self.roles if role not in RIGHT_ROLES)

    @property
    def names_no_action(self) -> bool:
        """Internal. Whether the token grants no right that could change anything."""
        roles = set(self.roles) - {OWN_STEPS}
        named = (self.skills, self.topics, roles, self.board_write, self.locks, self.votes)
        return not (any(named) or self.sends or self.all_runs or self.restricted)

    def may_answer(self, question: Mapping[str, Any]) -> bool:
        """Returns whether the token may answer a question that it sees. This ignores `read_only`.

        Args:
            question: A question as `Client.questions` returns it.
        """
        is_own = question["principal"] == self.principal
        if role := role_of(question):
            return role in self.roles and (self.answers or not is_own)
        if not is_own:
            return self.all_runs
        is_escalation = question["skill"].partition("@")[0] == PEOPLE
        return not is_escalation and bool(self.answers or question["for_caller"])

    def may_call(self, skill: str) -> bool:
        """Returns whether the token covers calls of this skill. This ignores `read_only`."""
        return any(matches(pattern, skill) for pattern in self.skills)

    def may_decide(self, skill: str) -> bool:
        """Returns whether the token covers votes on this skill. This ignores `read_only`."""
        return any(matches(pattern, skill) for pattern in self.votes or ())

    def may_contribute(self, name: str) -> bool:
        """Returns whether a restricted worker may contribute a part of this name."""
        return self.parts is msgspec.UNSET or any(matches(it, name) for it in self.parts)

    def is_among(self, principals: Sequence[str]) -> bool:
        """Returns whether one of these patterns matches the token's principal."""
        return any(matches(pattern, self.principal) for pattern in principals)

    def may_publish(self, topic: str) -> bool:
        """Returns whether the token covers publishing to this topic. This ignores `read_only`."""
        return any(matches(pattern, topic) for pattern in self.topics)

    def may_address(self, actor_type: str, key: str) -> bool:
        """Returns whether the token covers access to this actor. This ignores `read_only`."""
        if not self.actors:
            return key == self.principal or key.startswith(f"{self.principal}/")
        return _matches_halves(self.actors, actor_type, key)

    def may_send(self, skill: str, name: str) -> bool:
        """Returns whether `sends` covers a message to a skill's runs. This ignores `read_only`."""
        return _matches_halves(self.sends or (), skill, name)

    def may_send_any(self, skill: str) -> bool:
        """Internal. Returns whether `sends` covers some message to a skill's runs."""
        return any(matches(pattern.partition(":")[0], skill) for pattern in self.sends or ())

    def without_board(self) -> "Grant":
        """Returns the grant without its prefixes of the blackboard."""
        return msgspec.structs.replace(self, board_read=msgspec.UNSET, board_write=msgspec.UNSET)

    def later_rights(self) -> dict[str, tuple[str, ...]]:
        """Internal. Returns the fields of `LATER_FIELDS` that are set."""
        return {field: names for field in LATER_FIELDS if (names := getattr(self, field))}

    def with_later_rights(self, rights: Mapping[str, tuple[str, ...]]) -> "Grant":
        """Internal. Returns the grant with these values for `LATER_FIELDS`, and ignores others."""
        known = {field: rights.get(field, msgspec.UNSET) for field in LATER_FIELDS}
        return msgspec.structs.replace(self, **known)

    def described(self) -> dict[str, Any]:
        """Returns the grant as a JSON-compatible dict, with the budget in units such as dollars."""
        budget = None if self.budget is None else by_unit(self.budget)
        shown = {"roles": list(self.named_roles), "answers": self.answers, "budget": budget}
        shown["steps"] = self.steps
        return {**msgspec.json.decode(msgspec.json.encode(self)), **shown}


def role_of(question: Mapping[str, Any]) -> str:
    """Returns the role that is needed to answer a listed question, or "" if none is."""
    return "" if question["for_caller"] else question["who"] or ""


def names_caller(question: Mapping[str, Any]) -> bool:
    """Returns whether a listed question was asked with ``who="caller"``."""
    return bool(question["who"] == CALLER and question["for_caller"])


def restricted_grant(
    name: str,
    hosting_limit: tuple[str, ...],
    *,
    principal: str | None = None,
    budget: Mapping[str, Any] | None = None,
    parts: Sequence[str] = (),
    **lists: Sequence[str],
) -> Grant:
    """Returns the grant of a restricted worker token. `lists` are fields of `Grant`.

    Raises:
        ValueError: The grant is not valid.
    """
    if principal == "":
        raise ValueError("a token's principal must not be empty")
    limits, asks = (None, False) if budget is None else budget_of(budget)
    given: dict[str, Any] = {field: tuple(names) for field, names in lists.items() if names}
    grant = Grant(
        name=name, principal=principal or name, workers=hosting_limit, restricted=True,
        budget=limits, budget_asks=asks, parts=tuple(parts), **given,
    )  # fmt: skip
    grant.check()
    return grant


class NewToken(msgspec.Struct, frozen=True):
    """A token that has just been created: its secret text, and what it permits."""

    token: str
    grant: Grant

    def __repr__(self) -> str:
        """Leave out the secret, so that it does not end up in a log."""
        return f"NewToken(token=<hidden>, grant={self.grant!r})"


def _check_text(field: str, text: object, limit: int) -> None:
    if not (isinstance(text, str) and text.isprintable() and 0 < len(text) <= limit):
        raise ValueError(f"a token's {field} must be text of 1 to {limit} printable characters")


def _check_prefixes(field: str, prefixes: tuple[str, ...]) -> None:
    if len(prefixes) > BOARD_PREFIXES_LIMIT:
        raise ValueError(f"a token's {field} can have at most {BOARD_PREFIXES_LIMIT} prefixes")
    for prefix in prefixes:
        _check_text(field, prefix, PATTERN_LIMIT)
        if not re.fullmatch(r"([^*/]+/)+", prefix):
            # Without the slash, a token for users/al would also cover users/alice.
            advice = "use a prefix that ends with a slash, such as docs/ or users/alice/"
        elif prefix.startswith("mesh/"):
            advice = "the space mesh/ holds the mesh's own settings"
        elif field == "locks" and prefix.startswith("tasks/"):
            advice = "the leases under tasks/ belong to exclusive tasks"
        elif not unicodedata.is_normalized("NFC", prefix):
            advice = "compose its characters (Unicode NFC), as the blackboard does"
        else:
            continue
        raise ValueError(f"{prefix!r} is not valid in a token's {field}: {advice}")


def _matches_halves(patterns: Sequence[str], first: str, second: str) -> bool:
    halves = (pattern.partition(":") for pattern in patterns)
    return any(matches(one, first) and matches(other, second) for one, _, other in halves)


def matches(pattern: str, name: str) -> bool:
    """Returns whether a name equals the pattern, or starts with the prefix before its ``*``."""
    return name.startswith(pattern[:-1]) if pattern.endswith(ANY) else name == pattern
