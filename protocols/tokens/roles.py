"""Decides whether a token may answer a question that is meant for a role."""

from protocols.errors import Refused
from protocols.identity import Keyring
from protocols.machine import Now
from protocols.tokens.proofs import verify_proof
from protocols.trust import Trust


class TokenRoles:
    """Verifies the proofs that come with answers, at the leader of the task that asks."""

    def __init__(self, keyring: Keyring, trust: Trust) -> None:
        self._keyring = keyring
        self._trust = trust

    def shows_role(self, proof: bytes, role: str, now: Now) -> bool:
        """Return whether an issuer has given a token the role, and it is valid and may write."""
        try:
            token = verify_proof(proof, self._trust, self._keyring)
        except Refused:
            return False
        may_answer = role in token.claims.roles and not token.claims.read_only
        return may_answer and not token.why_ended(self._trust, now.wall_ns)
