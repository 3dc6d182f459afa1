"""Looks through the exception groups in which task groups and nurseries wrap their errors.

A subclass, such as the group of a fallback chain, has a meaning of its own and stays whole.
"""

from mesh.agent.failures.error_text import story_of
from mesh.local.options import Backoff

GROUP_KINDS = (ExceptionGroup.__name__, BaseExceptionGroup.__name__)
MEMBERS_LIMIT = 10_000
"""How many errors of a group are looked at."""


def members_of(error: BaseException, backoff: Backoff | None = None) -> list[BaseException]:
    """Return the errors in a group, or else the error itself. A policy may name groups as such."""
    if backoff is not None and any(issubclass(each, BaseExceptionGroup) for each in backoff.errors):
        return [error]
    members, found = [], [error]
    for each in found:
        if type(each) is ExceptionGroup or type(each) is BaseExceptionGroup:
            found += each.exceptions[: MEMBERS_LIMIT - len(found)]
        else:
            members.append(each)
    return members or [error]


def story_in(error: BaseException, member: BaseException) -> str:
    """Return the text and traceback of one member, followed by the others of its group."""
    if member is error or len(members_of(error)) == 1:
        return story_of(member)
    return story_of(member).partition("\n")[0] + "\n" + story_of(error)
