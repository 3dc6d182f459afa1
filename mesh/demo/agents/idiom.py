"""Reviews findings: is it a known harmless idiom? It knows lint best."""

from mesh.demo.review.idiom import review_idiom
from mesh.demo.reviewing import reviewer

agent = reviewer("idiom", review_idiom, costs={"lint": 1, "security": 10, "complexity": 10})
