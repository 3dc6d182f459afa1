"""Frameworks and protocols of others, on workflows, questions and budgets; each is an extra."""
