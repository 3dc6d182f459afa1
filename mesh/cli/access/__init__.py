"""The commands for the credentials of peers and the access tokens of callers."""
