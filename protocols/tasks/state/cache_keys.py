"""The keys under which the results of tasks are cached. Erasing a task names its keys too."""

from hashlib import blake2b

from protocols.tasks.state.task import Task


def key_of(task: Task) -> bytes:
    """Return the cache key of a task's result, or empty bytes if the task has no digest yet."""
    digest = task.account.digest
    return kept_key(digest) if digest and task.is_kept else open_key(task)


def kept_key(digest: bytes) -> bytes:
    """Return the separate cache key for a call that a voter's elector runs on its own agents."""
    return blake2b(digest, digest_size=16, person=b"kept").digest()


def open_key(task: Task) -> bytes:
    """Return the key that a task's result has if any host may run the task."""
    digest = task.account.digest
    if not (digest and task.account.is_personal):
        return digest
    return blake2b(digest + task.envelope.principal.encode(), digest_size=16).digest()
