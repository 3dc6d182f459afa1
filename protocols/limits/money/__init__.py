"""Budgets, which limit what tasks spend, and the ledger, which bills it."""
