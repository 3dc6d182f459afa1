"""What users can rely on, tested with real handlers on a `LocalMesh` in virtual time."""
