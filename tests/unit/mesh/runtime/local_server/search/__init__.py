"""The search index, beside a real blackboard."""
