"""Reviews findings: is the problem really there, and can it run? It knows complexity best."""

from mesh.demo.review.evidence import review_evidence
from mesh.demo.reviewing import reviewer

agent = reviewer("evidence", review_evidence, costs={"complexity": 1, "lint": 10, "security": 100})
