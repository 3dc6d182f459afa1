"""How a newcomer gets its credential: single-use invitations (docs/internals/admission.md)."""
