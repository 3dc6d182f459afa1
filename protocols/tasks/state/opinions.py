"""Tells which results are copies of one opinion, so that a `Vote` does not count them twice.

A call's step carries a digest, which two results share if they are

- one execution of a cached skill, or
- the answers to equal calls from one agent that has won them against rivals.

Any other result has none, as when the only agent of a skill is sampled.
"""

from hashlib import blake2b

from mesh.definitions.panel_labels import named_agent
from protocols.tasks.awards import LOT, decoded_award
from protocols.tasks.bounds import call_digest
from protocols.tasks.messages import OPINION_BYTES
from protocols.tasks.skills.adverts import eligible
from protocols.tasks.skills.catalogue import Catalogue
from protocols.tasks.state.task import Attempt, Task


def contested_opinion(task: Task, attempt: Attempt, catalogue: Catalogue) -> bytes:
    """Return the digest of an attempt's result if its agent had a rival, or else empty bytes."""
    envelope = task.envelope
    if not attempt.agent or named_agent(envelope.requires):
        return b""
    award = decoded_award(attempt.award)
    if award is not None and award.kind != LOT:
        agents = {bid.record for bid in award.bids if bid.score >= 0}
    else:
        key = (envelope.skill, envelope.version)
        hosts = [envelope.to] if envelope.to else catalogue.hosts(*key, envelope.requires)
        adverts = [eligible(catalogue.agents_at(peer, key), envelope.requires) for peer in hosts]
        agents = {agent.name for each in adverts for agent in each}
    if len(agents) < 2:
        return b""
    call = call_digest(envelope.space, envelope.skill, envelope.version, task.input)
    return blake2b(call + attempt.agent.encode(), digest_size=OPINION_BYTES).digest()
