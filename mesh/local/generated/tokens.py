# Made of mesh/local/api/async_tokens.py by `make unasync`: change that one.
"""Creates, lists and revokes access tokens, for synchronous code."""

from collections.abc import Callable, Iterable, Mapping
from typing import Any

import msgspec

from mesh.local.amounts import budget_of
from mesh.local.errors import Refused
from mesh.local.grants import (
    ANY,
    DEFAULT_LIFETIME,
    LIFETIME_LIMIT_S,
    NAME_THE_SKILLS,
    OWN_QUESTIONS,
    OWN_STEPS,
    WORKERS_LIFETIME,
    Grant,
    NewToken,
    restricted_grant,
)
from mesh.local.parsing.durations import Duration, not_a_flag, seconds_of
from mesh.local.requests.board_requests import BoardAsked
from mesh.local.requests.partition_status import unheard
from mesh.local.requests.task_search import MeshList

IDS_PER_REQUEST = 200


class Tokens:
    """Creates, lists and revokes access tokens. A client that uses a token may not do this."""

    def __init__(self, ask: Callable[[BoardAsked], Any]) -> None:
        """`ask` sends a request to the peer and returns the reply."""
        self._ask = ask

    def create(
        self,
        name: str,
        *,
        skills: Iterable[str] | None = None,
        topics: Iterable[str] = (),
        actors: Iterable[str] = (),
        roles: Iterable[str] = (),
        answers: bool = False,
        steps: bool = False,
        principal: str | None = None,
        person: str | None = None,
        budget: Mapping[str, Any] | None = None,
        rate: str | None = None,
        expires: Duration = DEFAULT_LIFETIME,
        read_only: bool = False,
        all_runs: bool = False,
        board_read: Iterable[str] = (),
        board_write: Iterable[str] = (),
        locks: Iterable[str] = (),
        votes: Iterable[str] = (),
        sends: Iterable[str] = (),
    ) -> NewToken:
        """Creates a token, which works at every peer as soon as this returns.

        Args:
            name: What the token is for. Tokens that share a name can be revoked together.
            skills: The skills that it may call: names, or prefixes followed by ``*``. Give ``"*"``
                for all, and ``""`` for none. Only a read-only token may leave this out, and can
                then read about all skills.
            topics: The topics to which it may publish, in the same way.
            actors: The actors that it may address, as ``TYPE:KEY``. By default these are the ones
                whose key is the principal, or starts with ``PRINCIPAL/``.
            roles: The roles whose questions it may answer in other principals' runs.
            answers: Whether it may also answer the approvals of its own runs, if they name one of
                its roles or none. Otherwise it answers only those with ``who="caller"``.
            steps: Whether it may look inside its principal's runs: at their steps with their
                prompts, their children, tracebacks and warnings, and the questions for others.
            principal: Who owns its runs and is charged for them. The default is `name`.
            person: The name under which its actions are recorded. The default is `name`.
            budget: The principal's spending limits, such as ``{"usd": 5}``.
            rate: The limit on its requests in the whole mesh, such as ``"60/min"``.
            expires: How long it is valid, such as ``"8h"``.
            read_only: Whether it may only read.
            all_runs: Whether it can see and control the runs of every principal.
            board_read: The prefixes of the blackboard, such as ``docs/``, under which it may read,
                watch and search.
            board_write: The prefixes under which it may write and delete.
            locks: The prefixes, such as ``repo/``, of the leases that it may acquire. It can renew
                and release only those of its principal.
            votes: The skills on which it may hold votes, as in `skills`. Its principal pays for
                the voters.
            sends: The messages that it may send to any principal's runs, as ``SKILL:MESSAGE``,
                such as ``order:paid``. This is for a service, such as a webhook, which then needs
                no `skills`. A customer's token sends what a workflow lists in ``caller_sends``.

        Returns:
            The secret text as `token`, which cannot be shown again, and its `grant`.

        Raises:
            ValueError: An argument is not valid.
            Refused: ``NoIssuer`` if the client's peer is not an issuer, ``TooLarge``, or
                ``Unavailable``.
        """
        if "" in (principal, person):
            # Falling back to the name would let users with a missing id share their runs.
            raise ValueError("a token's principal and person must not be empty")
        if (messages := _names(sends)) and skills is None:
            skills = ()
        if skills is None and not read_only:
            raise ValueError(f"{NAME_THE_SKILLS}: pass skills=")
        roles = (*_names(roles), *[OWN_QUESTIONS] * bool(answers), *[OWN_STEPS] * bool(steps))
        seconds = _lifetime_s(expires)
        limits, asks = (None, False) if budget is None else budget_of(budget)
        grant = Grant(
            name=name, principal=name if principal is None else principal,
            person=name if person is None else person,
            skills=_names(ANY if skills is None else skills or ()), topics=_names(topics),
            actors=_names(actors), roles=roles, budget=limits, budget_asks=asks, rate=rate,
            read_only=read_only, all_runs=all_runs, board_read=_names(board_read) or msgspec.UNSET,
            board_write=_names(board_write) or msgspec.UNSET, locks=_names(locks) or msgspec.UNSET,
            votes=_names(votes) or msgspec.UNSET, sends=messages or msgspec.UNSET,
        )  # fmt: skip
        grant.check()
        wanted = {"grant": msgspec.to_builtins(grant), "expires_s": seconds}
        return msgspec.convert(self._request("token-create", wanted), NewToken)

    def invite_workers(
        self,
        name: str,
        *,
        skills: Iterable[str],
        actor_types: Iterable[str] = (),
        subscriptions: Iterable[str] = (),
        calls: Iterable[str] = (),
        topics: Iterable[str] = (),
        actors: Iterable[str] = (),
        asks: Iterable[str] = (),
        board_read: Iterable[str] = (),
        board_write: Iterable[str] = (),
        parts: Iterable[str] = (),
        principal: str | None = None,
        budget: Mapping[str, Any] | None = None,
        expires: Duration = WORKERS_LIFETIME,
    ) -> NewToken:
        """Creates a restricted token for `mesh worker`. Whatever it does not grant is refused.

        Args:
            name: Whose workers it is for.
            skills: The skills and reactions that they may host: names, or prefixes followed by
                ``*``.
            actor_types: The actor types that those skills may belong to.
            subscriptions: The subscriptions that they may declare, as ``TOPIC:NAME``.
            calls: The skills that their handlers may call or vote on.
            topics: The topics to which they may publish.
            actors: The actors that they may address, as in `create`.
            asks: The roles that their questions may be for.
            board_read: The prefixes of the blackboard under which they may read, watch, search
                and react.
            board_write: The prefixes under which they may write and delete.
            parts: The names of the parts that they may contribute to joins, or ``"*"`` for all.
            principal: The only principal that they may name. It owns their blobs and keys, and
                has the budget. The default is `name`.
            budget: The limits on all that their calls, votes, events and writes cause.
            expires: How long it is valid, such as ``"90d"``.

        Returns:
            The secret text as `token`, which cannot be shown again, and its `grant`.

        Raises:
            ValueError: An argument is not valid.
            Refused: As for `create`.
        """
        limit = (
            *_names(skills),
            *[f"actor={each}" for each in _names(actor_types)],
            *[f"subscription={each}" for each in _names(subscriptions)],
        )
        grant = restricted_grant(
            name, limit, principal=principal, budget=budget, skills=_names(calls),
            topics=_names(topics), actors=_names(actors), roles=_names(asks),
            board_read=_names(board_read), board_write=_names(board_write),
            parts=_names(parts),
        )  # fmt: skip
        wanted = {"name": name, "valid_s": _lifetime_s(expires), "hosting_limit": limit}
        told = self._request("invite-workers", wanted | {"grant": msgspec.to_builtins(grant)})
        return msgspec.convert(told, NewToken)

    def list(self, which: str | None = None) -> MeshList:
        """Lists all tokens, or those with an id or a name, by name and then by age.

        Returns:
            A dict for each token, with the fields of its grant, its ``state``, when it was
            ``created`` and its ``issuer``. The list's `unanswered` names the partitions whose
            tokens are missing.
        """
        found, cursors = MeshList(), [""]
        while cursors:
            page = self._request("token-list", {"which": which, "after": cursors.pop()})
            found += page["tokens"]
            found.unanswered += unheard(page)
            cursors += page["more"]
        found.sort(key=lambda row: (row["name"], row["created"], row["id"]))
        return found

    def revoke(self, which: str) -> MeshList:
        """Revokes a token by its id or its text, or all tokens with a given name.

        Runs that were started with them continue.

        Repeating this is safe. If it raises, some of the tokens may have been revoked.

        Returns:
            The tokens as `list` returns them but without ``revoked_by``, once this is committed.

        Raises:
            Refused: ``UnknownToken``, ``Unavailable`` or ``OutcomeUnknown``.
        """
        if not which:
            raise ValueError("give the id, the text or the name of the token to revoke")
        return self._change("token-revoke", self._existing(which))

    def resume(self, which: str | None = None) -> MeshList:
        """Reactivates tokens that a recovery or restore has suspended: all, or by id or name.

        The recovery may have lost recent revocations, so repeat those first.

        Returns:
            The tokens that were suspended, as `list` returns them.

        Raises:
            Refused: As for `revoke`.
        """
        found = self._existing(which)
        suspended = (row for row in found if row["state"] == "suspended")
        return self._change("token-resume", MeshList(suspended, found.unanswered))

    def _existing(self, which: str | None) -> MeshList:
        found = self.list(which)
        if which is not None and not found:
            # What was given is not quoted, because it may be a mistyped secret.
            text = "no token has this id or name; it may have expired. `mesh token ls` lists them"
            raise Refused("UnknownToken", text)
        return found

    def _change(self, verb: str, rows: MeshList) -> MeshList:
        for at in range(0, len(rows), IDS_PER_REQUEST):
            batch = rows[at : at + IDS_PER_REQUEST]
            states = self._request(verb, {"ids": [row["id"] for row in batch]})
            for row in batch:
                row["state"] = states[row["id"]]
                del row["revoked_by"]  # It was read before the change.
        return rows

    def _request(self, verb: str, arguments: dict[str, Any]) -> Any:
        return self._ask(BoardAsked(verb, arguments, dict))


def _lifetime_s(expires: Duration) -> float:
    seconds = float(seconds_of(not_a_flag("expires", expires), "expires"))
    if not 0 < seconds <= LIFETIME_LIMIT_S:
        raise ValueError(f"a token must expire in the next ten years, not after {expires}")
    return seconds


def _names(given: Iterable[str]) -> tuple[str, ...]:
    """Return names as a tuple. A string is one name, because one of its letters could be ``*``."""
    return (given,) if isinstance(given, str) else tuple(given)
