"""Reviews findings: can unknown callers reach the problem? It bids only on security."""

from mesh.demo.review.exposure import review_exposure
from mesh.demo.reviewing import reviewer

agent = reviewer("exposure", review_exposure, costs={"security": 1})
