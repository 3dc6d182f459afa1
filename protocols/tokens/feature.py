"""Attaches the registry of access tokens to the task engine."""

from protocols.tasks.engine import Engine
from protocols.tokens.expiry import TokenExpiry
from protocols.tokens.requests import TokenRequests
from protocols.tokens.roles import TokenRoles


def attach_tokens(engine: Engine) -> None:
    """Have leaders answer requests about tokens, delete expired ones, and accept their answers."""
    context, hooks = engine.context, engine.context.hooks
    expiry = TokenExpiry(context)
    hooks.parts.append(expiry)
    TokenRequests(context, engine.keyring, engine.trust, expiry).add_requests(hooks.requests)
    hooks.role_proofs.append(TokenRoles(engine.keyring, engine.trust).shows_role)
