"""Manages membership: credentials, invitations, departures and changes of address."""
