"""The public API for writing agents."""

from mesh.agent.actors.memory import Memory, MemoryBatch
from mesh.agent.actors.turn import Turn
from mesh.agent.combining import Answer, Best, Deliberate, Vote
from mesh.agent.context.context import ChildHandle, Context
from mesh.agent.current import current_context
from mesh.agent.declaration.actor import Actor
from mesh.agent.declaration.agent import Agent, Skill
from mesh.agent.declaration.pricing import Bid, Offer
from mesh.agent.mailbox import UnreadMessage
from mesh.agent.outcome import (
    Cancelled,
    Missing,
    NoRetry,
    OutcomeUnknown,
    Partial,
    Result,
    RetryAfter,
    StepFailed,
    Unanswered,
    WorkflowChanged,
)
from mesh.agent.vault import NoSecret
from mesh.local.errors import MeshError, Refused, TaskFailed
from mesh.local.escalating import Escalate
from mesh.local.options import Backoff

__all__ = [
    "Actor",
    "Agent",
    "Answer",
    "Backoff",
    "Best",
    "Bid",
    "Cancelled",
    "ChildHandle",
    "Context",
    "Deliberate",
    "Escalate",
    "Memory",
    "MemoryBatch",
    "MeshError",
    "Missing",
    "NoRetry",
    "NoSecret",
    "Offer",
    "OutcomeUnknown",
    "Partial",
    "Refused",
    "Result",
    "RetryAfter",
    "Skill",
    "StepFailed",
    "TaskFailed",
    "Turn",
    "Unanswered",
    "UnreadMessage",
    "Vote",
    "WorkflowChanged",
    "current_context",
]
