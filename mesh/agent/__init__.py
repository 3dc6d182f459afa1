"""The public API for writing agents."""

from mesh.agent.agent import Agent, Skill
from mesh.agent.combining import Answer, Best, Deliberate, Vote
from mesh.agent.context import ChildHandle, Context
from mesh.agent.current import current_context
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
from mesh.agent.pricing import Bid, Offer
from mesh.agent.vault import NoSecret
from mesh.local.errors import MeshError, Refused, TaskFailed
from mesh.local.escalating import Escalate
from mesh.local.options import Backoff

__all__ = [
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
    "Unanswered",
    "Vote",
    "WorkflowChanged",
    "current_context",
]
