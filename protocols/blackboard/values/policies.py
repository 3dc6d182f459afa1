"""Policies: who may write the keys under a prefix, how much, of which type, and how to search them.

A policy is an entry itself, a map at ``mesh/policies/PREFIX``, so that it is everywhere
without anybody's doing. Of the prefixes of a key the longest that has a policy counts,
and only that one, except that it takes the settings for search that it leaves out from the
policies around it. Prefixes end between slashes, with or without the slash. A policy is
asked before ops are made, and what it says of roles also where they are read (`Rights`);
never where they arrive, because replicas that refused what others took would differ for
ever. A policy that is none counts as none.
"""

import json
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from functools import reduce
from typing import Annotated, Any

import msgspec

from mesh.definitions.limits import UNDECODABLE
from mesh.definitions.where import path_of
from protocols.blackboard.keys import TYPES
from protocols.blackboard.values.pheromones import HALF_LIFE_LIMIT_MS
from protocols.blackboard.values.replica import POLICIES_PREFIX, Replica, Shown
from protocols.credentials import ROLE_POLICIES
from protocols.errors import Refused
from protocols.versions import ActiveVersion

HISTORY_LIMIT = 1000
"""Items of a log that a policy may keep: each append looks at them all."""
ROLES_LIMIT = 16
TEXT_FIELDS_LIMIT = 32
LANGUAGES = (
    "arabic", "danish", "dutch", "english", "finnish", "french", "german", "greek", "hungarian",
    "italian", "norwegian", "portuguese", "romanian", "russian", "spanish", "swedish", "tamil",
    "turkish", "none",
)  # fmt: skip
MODEL_FIELD = "embedding_model"
"""The field in which a value names the model of its embedding."""
SEARCH_SETTINGS = "blackboard search settings"
"""The format of a policy that has any. An older release would ignore all of that policy."""
INHERITED = frozenset(("text_fields", "language", "embedding"))
"""The settings for search. They describe the entries, so a nested policy does not end them."""
COMPILED_LIMIT = 256
"""Policies that are kept decoded, with their schemas compiled."""

Check = Callable[[object], str | None]
"""Answers None for a valid value, else what is wrong with it."""
CompileSchema = Callable[[bytes], Check]
"""Makes a check of a JSON Schema. Raises ValueError: it is none."""


class Embedding(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The length of the embeddings under a prefix, and their model; 0 and "" allow any."""

    dimensions: Annotated[int, msgspec.Meta(ge=0, le=4096)] = 0
    model: Annotated[str, msgspec.Meta(max_length=256)] = ""


class Policy(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """What an entry under `POLICIES_PREFIX` may say.

    Attributes:
        roles: who may write has one of these in its credential; anybody where there are none.
        quota_bytes: of the live ops of one writer under the prefix; 0 for no bound.
        type: of keys that are new, where the action leaves it open; one of `keys.TYPES`.
        schema: a JSON Schema of values, elements and items, as text or as a map; or None.
        history: how many items a log keeps; 0 for all.
        half_life_ms: of deposits that do not say; 0 for the default.
        text_fields: the fields whose words are searched, named as in a filter; None for all.
        language: of those words; one of `LANGUAGES`, or empty for the default.
        embedding: what new embeddings must be, and those that a search compares.
    """

    roles: Annotated[tuple[str, ...], msgspec.Meta(max_length=ROLES_LIMIT)] = ()
    quota_bytes: Annotated[int, msgspec.Meta(ge=0, le=2**62)] = 0
    type: str = ""
    schema: Any = None
    history: Annotated[int, msgspec.Meta(ge=0, le=HISTORY_LIMIT)] = 0
    half_life_ms: Annotated[int, msgspec.Meta(ge=0, le=HALF_LIFE_LIMIT_MS)] = 0
    text_fields: Annotated[tuple[str, ...], msgspec.Meta(max_length=TEXT_FIELDS_LIMIT)] | None = (
        None
    )
    language: str = ""
    embedding: Embedding | None = None


THE_POLICIES = Policy(roles=(ROLE_POLICIES,))
"""Of the policies themselves, whatever any of them says."""


class Rule:
    """A policy, the prefix that it is of, and its schema compiled."""

    def __init__(
        self, prefix: str, policy: Policy, check: Check | None, stated: Iterable[str] = ()
    ) -> None:
        self.prefix = prefix
        self.policy = policy
        self._check = check
        self.stated = INHERITED.intersection(stated)
        self.embedding_prefix = prefix

    def within(self, outer: "Rule") -> "Rule":
        """Returns this rule with the settings for search that only an outer one states."""
        taken = {name: getattr(outer.policy, name) for name in outer.stated - self.stated}
        if not taken:
            return self
        policy = msgspec.structs.replace(self.policy, **taken)
        rule = Rule(self.prefix, policy, self._check, self.stated | outer.stated)
        rule.embedding_prefix = (outer if "embedding" in taken else self).embedding_prefix
        return rule

    def admit(self, key: str, roles: Iterable[str]) -> None:
        """Asserts that a writer with these roles may write.

        Raises:
            Refused: NotAllowed.
        """
        wanted = self.policy.roles
        if wanted and not any(role in wanted for role in roles):
            has = ", ".join(roles) or "none"
            raise Refused(
                "NotAllowed",
                f"only peers with the role {' or '.join(wanted)} may write {key}, and this one "
                f"has {has}: write through such a peer, or, if this peer's folder has an issuer's "
                "key, give it the role with `mesh renew PEER --role ROLE`",
            )

    def new_type(self, action: str, types: tuple[str, ...]) -> str:
        """Which of the types that an action makes a new key gets.

        Raises:
            Refused: WrongType: the action leaves the type open, and the policy's is none of them.
        """
        wanted = self.policy.type
        if wanted and wanted not in types and len(types) > 1:
            raise Refused(
                "WrongType",
                f"new keys under {self.prefix} are of type {wanted} by default, but {action} "
                f"creates a {' or '.join(types)}: use an operation that creates a {wanted}, or "
                "give the type explicitly",
            )
        return wanted if wanted in types else types[0]

    def examine(self, key: str, value: bytes) -> None:
        """Asserts that a value, an element or an item is as the schema wants it.

        Raises:
            Refused: SchemaMismatch.
        """
        if self._check is None:
            return
        try:
            fault = self._check(msgspec.msgpack.decode(value))
        except (TypeError, ValueError, RecursionError) as error:
            fault = f"the value cannot be represented as JSON: {error}"
        if fault is not None:
            raise Refused("SchemaMismatch", f"{key}: {fault[:500]}")

    def examine_embedding(self, key: str, value: bytes, embedding: bytes) -> None:
        """Asserts that an embedding is of the stated model.

        Raises:
            Refused: SchemaMismatch.
        """
        stated, length = self.policy.embedding or Embedding(), len(embedding) // 4
        if stated.dimensions not in (0, length):
            fault = f"embeddings of {stated.dimensions} numbers, but this one has {length}"
        elif stated.model and model_in(value) != stated.model:
            fault = f"the model {stated.model!r}, but the value's field {MODEL_FIELD} does not"
        else:
            return
        raise Refused(
            "SchemaMismatch",
            f"{key}: the policy of {self.embedding_prefix} states {fault}: use that model, or "
            "change the policy and embed all entries again",
        )


class Policies:
    """Finds the rule for a key.

    Args:
        replica: holds the policies among all entries.
        compile_schema: see `CompileSchema`.
        roles: gives those of this peer's credential.
        version: says which policies may be written; None allows all.
    """

    def __init__(
        self,
        replica: Replica,
        compile_schema: CompileSchema,
        roles: Callable[[], tuple[str, ...]],
        version: ActiveVersion | None = None,
    ) -> None:
        self._version = version
        self._replica = replica
        replica.mask = self.mask
        self._compile = compile_schema
        self.roles = roles
        self._rules: dict[tuple[str, bytes], Rule | None] = {}
        self._wanted: dict[str, tuple[str, ...]] = {}
        """The roles that policies name, by their keys, as of the last look."""

    def take_remasked(
        self, changed: Mapping[str, object], wall_ms: int, is_rights_new: bool
    ) -> list[str]:
        """The prefixes of which other writers' ops show than before, because policies changed.

        `is_rights_new`: writers have more roles than before, so all that name roles count.
        """
        names = [*self._wanted, *self._replica.policies] if is_rights_new else changed
        moved = []
        for name in dict.fromkeys(names) if self._wanted or self._replica.policies else ():
            if name.startswith(POLICIES_PREFIX):
                prefix = _prefix_in(name)
                rule = self._rule_at(name, wall_ms)
                wanted = rule.policy.roles if rule is not None else ()
                if wanted != self._wanted.get(name, ()) or (is_rights_new and wanted):
                    moved.append(prefix)
                self._wanted[name] = wanted
                if not wanted:
                    del self._wanted[name]
        return moved

    def masks(self, writers: Collection[bytes]) -> dict[str, list[bytes]]:
        """Return those of some writers whose ops show, for each prefix whose policy names roles."""
        return {
            _prefix_in(name): sorted(filter(self._replica.rights.mask(roles), writers))
            for name, roles in sorted(self._wanted.items(), reverse=True)
        }

    @property
    def decoded(self) -> int:
        """How many policies are kept decoded."""
        return len(self._rules)

    def rule_for(self, key: str, wall_ms: int) -> Rule | None:
        """The rule of the longest prefix of a key that has a policy, with what it inherits."""
        if not self._replica.policies:
            return None
        rules = list(self._rules_over(key, wall_ms))
        return reduce(Rule.within, rules) if rules else None

    def _rules_over(self, key: str, wall_ms: int) -> Iterator[Rule]:
        """Yields the rules of a key's prefixes, the longest first."""
        prefix = key
        while prefix:
            name = POLICIES_PREFIX + prefix
            rule = self._rule_at(name, wall_ms) or self._rule_at(f"{name}/", wall_ms)
            if rule is not None:
                yield rule
            prefix = prefix.rpartition("/")[0]

    def _rule_at(self, name: str, wall_ms: int) -> Rule | None:
        """The rule of the policy at the key `name`, if there is one."""
        if name not in self._replica.policies:
            return None
        entry = self._replica.read(name, wall_ms)
        return self._read(_prefix_in(name), entry.value) if entry is not None else None

    def mask(self, key: str, wall_ms: int) -> Shown | None:
        """Whose ops show at a key, at every replica alike; None for everybody's."""
        if key.startswith(POLICIES_PREFIX):
            # One policy more would bind itself: the reading of them all rests on roles alone.
            return self._replica.rights.mask(THE_POLICIES.roles)
        rule = next(self._rules_over(key, wall_ms), None) if self._replica.policies else None
        if rule is None or not rule.policy.roles:
            return None
        return self._replica.rights.mask(rule.policy.roles)

    def admit(self, key: str) -> None:
        """Asserts that this peer sets policies, where a key is one's.

        Raises:
            Refused: NotAllowed.
        """
        if key.startswith(POLICIES_PREFIX):
            Rule(POLICIES_PREFIX, THE_POLICIES, None).admit(key, self.roles())

    def examine(self, key: str, value: bytes) -> None:
        """Asserts that what is put at a key is a policy, where it should be one.

        Raises:
            Refused: BadValue.
        """
        if key.startswith(POLICIES_PREFIX):
            parts = _prefix_in(key).split("/")
            if any(not part or part != part.strip() or part.endswith("*") for part in parts):
                raise Refused(
                    "BadValue",
                    f"the policy {key!r} would not apply to any key: {POLICIES_PREFIX} must be "
                    "followed by a key prefix such as rates or rates/tea, which covers all keys "
                    "below it. Do not use a star, an empty part, or spaces around a part",
                )
            try:
                self._parse(_prefix_in(key), value)
            except ValueError as error:
                raise Refused(
                    "BadValue", f"the value for {key} is not a valid policy: {error}"
                ) from None
            names = msgspec.msgpack.decode(value, type=dict[str, msgspec.Raw])
            is_new = not INHERITED.isdisjoint(names)
            if is_new and self._version and not self._version.allows(SEARCH_SETTINGS):
                raise Refused(
                    "BadValue",
                    f"{key} has settings for search, and peers of the earlier release would ignore "
                    "the whole policy: run `mesh upgrade finalize` first",
                )

    def _read(self, prefix: str, value: bytes) -> Rule | None:
        if (prefix, value) not in self._rules:
            if len(self._rules) >= COMPILED_LIMIT:
                self._rules.clear()
            try:
                self._rules[prefix, value] = self._parse(prefix, value)
            except ValueError:
                self._rules[prefix, value] = None
        return self._rules[prefix, value]

    def _parse(self, prefix: str, value: bytes) -> Rule:
        try:
            policy = msgspec.msgpack.decode(value, type=Policy)
            stated = msgspec.msgpack.decode(value, type=dict[str, msgspec.Raw])
        except UNDECODABLE as error:
            raise ValueError(str(error)) from None
        if policy.type and policy.type not in TYPES:
            raise ValueError(f"no type {policy.type!r}; there are: {', '.join(TYPES)}")
        if policy.language and policy.language not in LANGUAGES:
            raise ValueError(f"no language {policy.language!r}; there are: {', '.join(LANGUAGES)}")
        if not all(map(path_of, policy.text_fields or ())):
            raise ValueError('each of text_fields must name a field, as "a" or "a.b" does')
        check = None
        if policy.schema is not None:
            try:
                schema = policy.schema
                text = schema if isinstance(schema, str | bytes) else json.dumps(schema)
                check = self._compile(text if isinstance(text, bytes) else text.encode())
            except (TypeError, ValueError, RecursionError) as error:
                raise ValueError(f"its schema is not a valid JSON Schema: {error}") from None
        return Rule(prefix, policy, check, stated)


def model_in(value: bytes) -> object:
    """Returns the embedding model that an encoded value names, or None."""
    try:
        decoded = msgspec.msgpack.decode(value)
    except (TypeError, *UNDECODABLE):
        return None
    return decoded.get(MODEL_FIELD) if isinstance(decoded, dict) else None


def _prefix_in(name: str) -> str:
    """The prefix that a policy binds, by the key of the policy."""
    return name.removeprefix(POLICIES_PREFIX).removesuffix("/")
