"""Ranks the entries that a filter selects: by cosine, by BM25, by both, or by key.

Equal scores are ordered by key, so peers with the same entries give the same answer.
"""

import sqlite3
from itertools import accumulate
from math import log
from typing import Any

from mesh.runtime.local_server.search.filters import Filter
from mesh.runtime.local_server.search.tables import as_json, select
from mesh.runtime.local_server.search.vectors import Array, VectorFile, load_numpy
from mesh.runtime.local_server.search.words import terms_of

COSINE_DIGITS, DIGITS = 6, 10
"""Other scores need more digits, because a common word adds only about `LEAST_WEIGHT`."""
ROUNDING = 1e-4
"""More than the difference between an estimated score and the precise one."""
WIDER = 8
"""If the filter rejects too many of the nearest vectors, this many times more are tried."""
TERM_GAIN, LEAST_WEIGHT = 2.2, 1e-6
"""In FTS5's BM25, a word adds less than this many times its weight, which has this minimum."""
FUSION_OFFSET = 60
"""The usual constant of reciprocal rank fusion."""

Ranking = list[tuple[str, float]]
"""Keys with their scores, best first."""

_BY_SLOT = "json_each(:slots) j cross join keys k on k.dimensions = :dimensions and k.slot ="


class Ranker:
    """Ranks the best `count` of the entries that one filter selects."""

    def __init__(self, connection: sqlite3.Connection, filter: Filter, count: int) -> None:
        self._connection = connection
        self._filter = filter
        self._count = count

    def by_key(self, start: str) -> Ranking:
        """Returns the first entries in the order of keys. None of them comes before `start`."""
        few, test = self._filter.few, self._filter.test
        source = "k.key >= :start" if few is None else f"k.id in ({few})"
        rows = f"(select key from keys k where {source} and {test} order by key limit :count)"
        return [(key, 0.0) for key in sorted(self._select("key", rows, start=start))]

    def by_vector(self, file: VectorFile, vector: bytes) -> Ranking:
        """Returns the entries that are nearest to a unit vector. The search is exact."""
        numpy, dimensions = load_numpy(), len(vector) // 4
        if self._filter.few is None:
            slots = file.slots()
        else:
            rows = f"keys where id in ({self._filter.few}) and +dimensions = :dimensions"
            slots = numpy.array(sorted(self._select("slot", rows, dimensions=dimensions)), int)
        if not len(slots) or not len(slots := self._nearest(file, vector, slots)):
            return []
        scores = file.cosines(vector, slots).round(COSINE_DIGITS) + 0.0
        scored = as_json(dict(zip(slots.tolist(), scores.tolist(), strict=True)))
        rows = f"select k.key as key, j.value as score from {_BY_SLOT} cast(j.key as integer)"
        return self._best(rows, slots=scored, dimensions=dimensions)

    def _nearest(self, file: VectorFile, vector: bytes, slots: Array) -> Array:
        """Returns selected slots among which are the best ones."""
        numpy, scores = load_numpy(), file.estimates(vector, slots)
        rows = f"{_BY_SLOT} j.value where {self._filter.test}"
        tried = self._count
        while True:
            tried = min(tried, len(slots))
            lowest = numpy.partition(scores, -tried)[-tried]
            near = numpy.flatnonzero(scores >= lowest - ROUNDING)
            listed = as_json(slots[near].tolist())
            near = near[self._select("j.key", rows, slots=listed, dimensions=len(vector) // 4)]
            if tried == len(slots) or (scores[near] >= lowest).sum() >= self._count:
                return slots[near]
            tried *= WIDER

    def by_words(self, text: str) -> Ranking:
        """Returns the entries that have any word of a text, by their BM25 scores.

        FTS5 scores every entry that matches, and nearly all match a word such as "the". So, as in
        the MaxScore algorithm, entries are skipped that only have words which together cannot
        reach the scores that the rarest words give. That does not change the result.
        """
        terms = terms_of(text)
        if len(terms) < 2 or self._filter.few is not None:
            return self._matching(terms) if terms else []
        (total,) = self._connection.execute("select count(*) from words_docsize").fetchone()
        half = total // 2 + 1  # From here on, a word has the least weight.
        counted = "(select count(*) from (select 1 from words where words match value limit :half))"
        item, listed = f"json_array(value, {counted})", as_json(terms)
        counts = dict(self._select(item, "json_each(:terms)", terms=listed, half=half))
        terms.sort(key=counts.__getitem__)
        matches = list(accumulate(counts[term] for term in terms))
        gains = [_greatest_gain(counts[term], total) for term in terms]
        reachable = list(accumulate(reversed(gains)))[::-1]
        rare = 1 + sum(each < self._count for each in matches)
        while rare < len(terms) and 2 * matches[rare - 1] < min(total, matches[-1]):
            best = self._matching(terms[:rare])
            lowest = best[-1][1] - ROUNDING if len(best) == self._count else 0
            needed = sum(each >= lowest for each in reachable)
            if needed <= rare:
                best += self._matching(terms[:rare], terms[rare:])
                return _ordered(dict(best))[: self._count]
            rare = min(needed, 2 * rare)
        return self._matching(terms)

    def _matching(self, *groups: list[str]) -> Ranking:
        """Ranks the entries that have a word of each group, by the words of all groups."""
        few = "" if self._filter.few is None else f"and +words.rowid in ({self._filter.few})"
        rows = (
            f"select key, round(-bm25(words), {DIGITS}) as score "
            "from words cross join keys k on k.id = words.rowid "
            f"where words match :terms {few} and {self._filter.test}"
        )
        return self._best(rows, terms=" AND ".join(f"({' OR '.join(each)})" for each in groups))

    def _best(self, rows: str, **parameters: Any) -> Ranking:
        best = f"({rows} order by score desc, key limit :count)"
        return _ordered(dict(self._select("json_array(key, score)", best, **parameters)))

    def _select(self, item: str, source: str, **more: Any) -> list[Any]:
        parameters = {**self._filter.parameters, "count": self._count, **more}
        return select(self._connection, item, source, parameters)


def fused(*rankings: Ranking) -> Ranking:
    """Merges rankings by reciprocal rank fusion. Equal scores share a rank."""
    scores: dict[str, float] = {}
    for ranking in rankings:
        ranks: dict[float, int] = {}
        for rank, (key, score) in enumerate(ranking, 1):
            scores[key] = scores.get(key, 0) + 1 / (FUSION_OFFSET + ranks.setdefault(score, rank))
    return _ordered(scores)


def _greatest_gain(having: int, total: int) -> float:
    return TERM_GAIN * max(LEAST_WEIGHT, log((total - having + 0.5) / (having + 0.5)))


def _ordered(scores: dict[str, float]) -> Ranking:
    return sorted(scores.items(), key=lambda each: (-each[1], each[0]))
