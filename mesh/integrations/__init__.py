"""Connects agent frameworks and MCP to the mesh's workflows, questions and budgets.

Each integration needs its own package extra.
"""
