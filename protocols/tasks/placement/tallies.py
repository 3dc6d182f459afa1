"""The decaying statistics in an agent's track record, and the estimates that follow from them.

Evidence has to fade, because an agent that has lost all its work could never show that it has
improved. Most of it fades by a skill's `Clocks`, which need both work and time to advance. So a
quiet skill forgets nothing overnight, and a flood of tasks erases nothing at once.

A record has a track for each category. Each sum fades with its own samples, and also halves in the
following time:

- Successes and claims: 5 minutes, and also in 88 attempts at the skill.
- The provider's refusals, at most 8: 1 minute, and ends with a success.
- Durations, and real over claimed duration: 4 attempts at the skill, but at least 2 minutes.
- Real over quoted dollars: 64 attempts, but at least 32 minutes.
- Scores: 128 scores of the skill, but at least about 10 minutes.

The last three need both work and time, and otherwise halve in a week. So a quiet skill remembers,
and a flood of tasks or scores cannot erase the past at once. One duration counts as at most four
times the usual one. Tasks that end because feedback has ruled out every bidder age the scores too.

Successes, scores, durations and dollars are summed for each principal. In their mean, a principal
weighs at most as much as all others together, or as four samples. The highest mean of durations or
dollars counts as four times the others' at most. A task counts for the owner in its cause, if it
has one. Refusals that only one principal has met are left out while the others' outcomes weigh at
least one, because a provider may refuse certain inputs. Likewise, a quote is ranked without the
outcomes of the principal with the most failures, if that is not the task's own and the agent then
looks better.
"""

from collections.abc import Iterable
from typing import Annotated, NamedTuple

import msgspec

from protocols.wire import CountField

ATTEMPTS, PACED, SCORED = range(3)
"""The clocks of a skill: its attempts, those at a limited rate, and its scores at one."""
TICK_MS = (0, 30_000, 5_000)
BURST = (0, 4, 128)
"""A clock ticks once in `TICK_MS` on average, and up to `BURST` times in a row."""
MINUTE_MS, WEEK_MS = 60_000, 7 * 86_400_000
PRIOR = 3.0
"""A new agent is believed as if it had already kept its word so often."""
REFUSALS_MOST = 8.0
INFLUENCE_LEAST = 4.0
"""A principal weighs at most as much as all others together, or as this many results."""
WITNESS_LEAST = 0.5
"""While the others' samples weigh this much, a principal's mean counts as `RATIO_MOST` times theirs
at most. A weight alone would not bound it, because durations and dollars have no upper end."""
RECENT_LEAST = 1 / 8
"""Recent evidence that has faded below this is gone."""
PRINCIPALS_LIMIT = 8
CROWD = -1
"""Beyond `PRINCIPALS_LIMIT`, the principals that weigh least share this entry."""
RATIO_LEAST, RATIO_MOST = 0.5, 4.0
"""How far one duration may differ from what was claimed, or exceed what is usual."""
DURATIONS_BELIEVED, PACES_BELIEVED = 2, 8
"""From this many samples on, a measurement wholly replaces an assumption or a claim."""

_Sum = Annotated[float, msgspec.Meta(ge=-1e30, le=1e30)]


class Fade(NamedTuple):
    """How fast a tally decays.

    Attributes:
        own: The share of the tally that remains after each new sample.
        clock: Which of the skill's `Clocks` ages the tally.
        ticks: The half-life in ticks of that clock.
        ms: The half-life in milliseconds.
    """

    own: float
    clock: int
    ticks: float
    ms: float = WEEK_MS


OUTCOMES = Fade(31 / 32, ATTEMPTS, 88, 5 * MINUTE_MS)
REFUSALS = Fade(1, ATTEMPTS, float("inf"), MINUTE_MS)
DURATIONS = Fade(15 / 16, PACED, 4)
SPENDING = Fade(15 / 16, PACED, 64)
SCORES = Fade(127 / 128, SCORED, 128)
RECENT = Fade(15 / 16, SCORED, float("inf"), 30 * MINUTE_MS)
"""What rules an agent out has to fade by time alone, because no further samples will come."""


class Clocks(msgspec.Struct, array_like=True):
    """Three Lamport clocks that count a skill's attempts and scores, by which old evidence ages.

    Two of them tick at a limited rate, and `used_ms` says until when each has used that up.
    """

    ticks: tuple[CountField, CountField, CountField] = (0, 0, 0)
    used_ms: tuple[CountField, CountField, CountField] = (0, 0, 0)

    def attempted(self, count: int, wall_ms: int) -> None:
        """Count ended attempts on the logical clocks by which agents' statistics age."""
        attempts, paced, scored = self.ticks
        self.ticks = (attempts + count, paced, scored)
        self.tick(PACED, wall_ms)

    def tick(self, clock: int, wall_ms: int) -> None:
        """Advance one of the logical clocks that age agents' statistics, if its rate allows."""
        pause, used = TICK_MS[clock], self.used_ms[clock]
        if used - pause <= wall_ms < used + pause:
            return
        ticks, used_ms = list(self.ticks), list(self.used_ms)
        ticks[clock] += 1
        used_ms[clock] = min(max(used, wall_ms - BURST[clock] * pause) + pause, wall_ms)
        self.ticks = (ticks[0], ticks[1], ticks[2])
        self.used_ms = (used_ms[0], used_ms[1], used_ms[2])

    def follow(self, other: "Clocks") -> None:
        """Advance each clock to another leader's value, if that is higher."""
        (a, b, c), (d, e, f) = self.ticks, other.ticks
        self.ticks = (max(a, d), max(b, e), max(c, f))
        (a, b, c), (d, e, f) = self.used_ms, other.used_ms
        self.used_ms = (max(a, d), max(b, e), max(c, f))


class Moment(NamedTuple):
    """A point in time for decay: the wall-clock time, and the ticks of a skill's `Clocks`."""

    wall_ms: int
    ticks: tuple[int, int, int]

    def kept(self, fade: Fade, wall_ms: int, tick: int) -> float:
        """Return the share, from 0 to 1, that remains of evidence from `wall_ms` and `tick`.

        A wall clock that was set back ages the evidence too.
        """
        ticks = max(0, self.ticks[fade.clock] - tick)
        kept: float = 0.5 ** (ticks / fade.ticks + abs(self.wall_ms - wall_ms) / fade.ms)
        return kept


class Tally(msgspec.Struct, array_like=True, gc=False):
    """A decaying sum of samples of one measure in an agent's record, such as its successes.

    `weight` counts the samples, `observed` sums what was measured, and `claimed` sums what the
    agent had bid. Older samples count exponentially less.
    """

    weight: _Sum = 0.0
    observed: _Sum = 0.0
    claimed: _Sum = 0.0
    wall_ms: CountField = 0
    tick: CountField = 0

    def add(
        self, fade: Fade, at: Moment, observed: float, claimed: float = 0.0, count: int = 1
    ) -> None:
        """Decay the sums to the moment `at`, and add `count` equal samples to them."""
        own = fade.own**count
        kept = at.kept(fade, self.wall_ms, self.tick) * own
        weight = 1 if count == 1 else (1 - own) / (1 - fade.own)
        self.weight = self.weight * kept + weight
        self.observed = self.observed * kept + observed * weight
        self.claimed = self.claimed * kept + claimed * weight
        self.wall_ms, self.tick = at.wall_ms, at.ticks[fade.clock]

    def absorb(self, other: "Tally", fade: Fade, at: Moment) -> None:
        """Add another tally's sums to this one's, after decaying both to the moment `at`."""
        if not (other.weight or other.observed):
            return
        kept = at.kept(fade, self.wall_ms, self.tick) if self.wall_ms else 0.0
        more = at.kept(fade, other.wall_ms, other.tick)
        self.weight = max(0.0, self.weight * kept + other.weight * more)
        self.observed = self.observed * kept + other.observed * more
        self.claimed = self.claimed * kept + other.claimed * more
        self.wall_ms, self.tick = at.wall_ms, at.ticks[fade.clock]


class Totals(msgspec.Struct, array_like=True, gc=False):
    """An agent's lifetime counts, which are shown to users. Dollars are in billionths."""

    wins: _Sum = 0
    successes: _Sum = 0
    failures: _Sum = 0
    refusals: _Sum = 0
    scores: _Sum = 0
    score_sum: _Sum = 0
    quoted_usd: _Sum = 0
    spent_usd: _Sum = 0


class Excuse(NamedTuple):
    """An agent's reliability without the tasks of `principal`, who has had the most failures."""

    principal: int
    correction: float
    availability: float


class Reading(NamedTuple):
    """The estimates for an agent's next task, as computed from its `Track`.

    Attributes:
        correction: What the failures multiply a claimed confidence by.
        availability: The chance of getting a result at all.
        scores: The feedback, with each principal's influence bounded.
        belief: How far `duration_us` replaces an assumption, from 0 to 1.
        multiplier: Real over claimed duration.
        usd_ratio: Real over quoted dollars.
        usd: The dollars to expect if none are quoted.
        recent_scores, recent_usd_ratio, recent_usd: The same, from `RECENT` evidence.
        excuse: What holds for the other principals, if one's tasks make the agent look worse.
        scores_ever: How many scores it has had, however far they have faded.
    """

    correction: float = 1.0
    availability: float = 1.0
    scores: Tally = Tally()
    belief: float = 0.0
    duration_us: float = 0.0
    multiplier: float = 1.0
    usd_ratio: float = 1.0
    usd: float = 0.0
    recent_scores: Tally = Tally()
    recent_usd_ratio: float = 1.0
    recent_usd: float = 0.0
    excuse: Excuse | None = None
    scores_ever: float = 0.0

    def expected_us(self, assumed_us: float) -> float:
        """Return the expected duration of a task for which none is claimed."""
        return assumed_us + (self.duration_us - assumed_us) * self.belief


class Track(msgspec.Struct, array_like=True):
    """The decaying statistics of one agent in one category: outcomes, scores, times and dollars.

    Each dict is by a hash of the principal whose tasks or feedback they were.

    Attributes:
        refusals: Those of its provider, since its last success at `succeeded_ms`.
        refused_for: The principal whose tasks have met all of these, or else `CROWD`.
        paces: Real over claimed durations.
        quoted, unquoted: The dollars spent on tasks for which it quoted some, and on the others.
    """

    totals: Totals = msgspec.field(default_factory=Totals)
    outcomes: dict[int, Tally] = {}
    scores: dict[int, Tally] = {}
    refusals: Tally = msgspec.field(default_factory=Tally)
    durations: dict[int, Tally] = {}
    paces: dict[int, Tally] = {}
    quoted: dict[int, Tally] = {}
    unquoted: dict[int, Tally] = {}
    succeeded_ms: CountField = 0
    refused_for: int = CROWD
    recent_scores: dict[int, Tally] = {}
    recent_quoted: dict[int, Tally] = {}
    recent_unquoted: dict[int, Tally] = {}

    def succeeded(
        self,
        principal: int,
        confidence: float,
        claimed_us: int,
        real_us: int,
        count: int,
        at: Moment,
    ) -> None:
        """Add `count` successes, which took `real_us` on average, to the agent's statistics.

        Its provider's earlier refusals then stop counting.
        """
        self.totals.successes += count
        self.succeeded_ms, self.refusals.weight = at.wall_ms, 0.0
        _of(self.outcomes, principal, OUTCOMES, at).add(OUTCOMES, at, 1, confidence, count)
        self.took(principal, claimed_us, real_us, count, at)

    def took(self, principal: int, claimed_us: int, real_us: int, count: int, at: Moment) -> None:
        """Add `count` attempts that took `real_us` each to the agent's statistics on durations.

        If it bid a duration (`claimed_us`), the ratio of the two is recorded too.
        """
        if claimed_us:
            pace = min(max(real_us / claimed_us, RATIO_LEAST), RATIO_MOST)
            _of(self.paces, principal, DURATIONS, at).add(DURATIONS, at, pace, count=count)
        usual, took_us = _of(self.durations, principal, DURATIONS, at), float(real_us)
        if usual.weight >= DURATIONS_BELIEVED:
            took_us = min(took_us, RATIO_MOST * max(usual.observed / usual.weight, 1000))
        usual.add(DURATIONS, at, took_us, count=count)

    def failed(self, principal: int, confidence: float, at: Moment) -> None:
        """Count a failure that was the agent's fault."""
        self.totals.failures += 1
        _of(self.outcomes, principal, OUTCOMES, at).add(OUTCOMES, at, 0, confidence)

    def refused(self, principal: int, at: Moment) -> None:
        """Count a refusal by the agent's provider."""
        self.totals.refusals += 1
        self.note_refused_for(principal)
        self.refusals.add(REFUSALS, at, 0)
        self.refusals.weight = min(self.refusals.weight, REFUSALS_MOST)

    def note_refused_for(self, principal: int) -> None:
        """Record whether the provider has refused only this principal's tasks, or others' too.

        Call this before the new refusals are counted.
        """
        is_alone = not self.refusals.weight or self.refused_for == principal
        self.refused_for = principal if is_alone else CROWD

    def _believed_refusals(self, at: Moment) -> float:
        """Return the recent refusals, unless only one of several callers has met any.

        A provider may refuse certain inputs, and the next task of another caller will tell.
        """
        weight = min(_faded(self.refusals, REFUSALS, at), REFUSALS_MOST)
        if not weight or self.refused_for == CROWD:
            return weight
        others = [tally for who, tally in self.outcomes.items() if who != self.refused_for]
        return 0.0 if sum([_faded(it, OUTCOMES, at) for it in others]) >= 1 else weight

    def spent(self, principal: int, quoted: int, real: int, at: Moment) -> None:
        """Add what one task has really cost, and what the agent quoted, to its statistics."""
        self.totals.quoted_usd += quoted
        self.totals.spent_usd += real
        lasting = self.quoted if quoted else self.unquoted
        recent = self.recent_quoted if quoted else self.recent_unquoted
        for tallies, fade in ((lasting, SPENDING), (recent, RECENT)):
            _of(tallies, principal, fade, at).add(fade, at, real, quoted)

    def scored(self, principal: int, confidence: float, score: float, at: Moment) -> None:
        """Add a feedback score, and the confidence that the agent bid, to its statistics."""
        self.totals.scores += 1
        self.totals.score_sum += score
        for tallies, fade in ((self.scores, SCORES), (self.recent_scores, RECENT)):
            _of(tallies, principal, fade, at).add(fade, at, score, confidence)

    def rescored(self, principal: int, change: float, wall_ms: int, tick: int, at: Moment) -> None:
        """Correct by `change` a score from `wall_ms`, which another leader may have counted."""
        self.totals.score_sum += change
        correction = Tally(0, change, 0, wall_ms, tick)
        for tallies, fade in ((self.scores, SCORES), (self.recent_scores, RECENT)):
            _of(tallies, principal, fade, at).absorb(correction, fade, at)

    def read(self, at: Moment) -> Reading:
        """Return the estimates for the agent's next task, with the evidence decayed to `at`."""
        outcomes, scores = _bounded(self.outcomes, OUTCOMES, at), _bounded(self.scores, SCORES, at)
        answers = 1 / (1 + self._believed_refusals(at))
        correction, availability = _reliability(outcomes, answers)
        timed, duration_us = _measured(self.durations, DURATIONS, at)
        paced, pace = _measured(self.paces, DURATIONS, at)
        recent = _bounded(self.recent_scores, RECENT, at)
        return Reading(
            correction,
            availability,
            scores,
            min(1.0, timed / DURATIONS_BELIEVED),
            duration_us,
            1 + (pace - 1) * min(1.0, paced / PACES_BELIEVED),
            *_spending(self.quoted, self.unquoted, SPENDING, at),
            recent if recent.weight >= RECENT_LEAST else Tally(),
            *_spending(self.recent_quoted, self.recent_unquoted, RECENT, at, RECENT_LEAST),
            self._excuse(availability, answers, at)
            if outcomes.observed < outcomes.weight
            else None,
            max(0.0, self.totals.scores),
        )

    def _excuse(self, availability: float, answers: float, at: Moment) -> Excuse | None:
        """Leave out one principal. If the agent is broken, the next caller's task will tell."""
        failures = {
            who: _faded(it, OUTCOMES, at) * (1 - _mean(it.observed, it.weight))
            for who, it in self.outcomes.items()
            if who != CROWD
        }
        worst = max(failures, key=failures.__getitem__, default=CROWD)
        others = {who: it for who, it in self.outcomes.items() if who != worst}
        excuse = Excuse(worst, *_reliability(_bounded(others, OUTCOMES, at), answers))
        return excuse if worst != CROWD and excuse.availability > availability else None


BY_PRINCIPAL = {
    "outcomes": OUTCOMES, "scores": SCORES, "durations": DURATIONS, "paces": DURATIONS,
    "quoted": SPENDING, "unquoted": SPENDING, "recent_scores": RECENT, "recent_quoted": RECENT,
    "recent_unquoted": RECENT,
}  # fmt: skip
"""The fields of a `Track` that have a tally for each principal, and how they fade."""


def merged(tracks: Iterable[Track], at: Moment) -> Track:
    """Return one track that sums the tracks which several leaders keep of the same agent."""
    whole, tracks = Track(), list(tracks)
    whole.succeeded_ms = max([track.succeeded_ms for track in tracks], default=0)
    totals = zip(*[msgspec.structs.astuple(track.totals) for track in tracks], strict=True)
    whole.totals = Totals(*map(sum, totals))
    for track in tracks:
        for name, fade in BY_PRINCIPAL.items():
            for principal, tally in getattr(track, name).items():
                getattr(whole, name).setdefault(principal, Tally()).absorb(tally, fade, at)
        if track.refusals.weight and track.refusals.wall_ms >= whole.succeeded_ms:
            whole.note_refused_for(track.refused_for)
            whole.refusals.absorb(track.refusals, REFUSALS, at)
    whole.refusals.wall_ms = max([track.refusals.wall_ms for track in tracks], default=0)
    whole.refusals.weight /= max(at.kept(REFUSALS, whole.refusals.wall_ms, 0), 1e-9)
    return whole


def _reliability(outcomes: Tally, answers: float) -> tuple[float, float]:
    """Return a `correction` and an `availability`, given the chance that the provider answers."""
    successes = outcomes.observed + PRIOR
    return (
        min(1.0, successes / (outcomes.claimed + PRIOR)) * answers,
        successes / (outcomes.weight + PRIOR) * answers,
    )


def _faded(tally: Tally, fade: Fade, at: Moment) -> float:
    return tally.weight * at.kept(fade, tally.wall_ms, tally.tick) if tally.weight > 0 else 0.0


def _mean(total: float, weight: float) -> float:
    return min(max(0.0, total / weight), 1e18) if weight > 0 else 0.0


def _of(tallies: dict[int, Tally], principal: int, fade: Fade, at: Moment) -> Tally:
    """Return a principal's tally, for which the lightest one makes room if it is new."""
    if (tally := tallies.get(principal)) is None:
        if len(tallies) >= PRINCIPALS_LIMIT:
            named = [each for each in tallies if each != CROWD]
            lightest = tallies.pop(min(named, key=lambda each: _faded(tallies[each], fade, at)))
            tallies.setdefault(CROWD, Tally()).absorb(lightest, fade, at)
        tally = tallies[principal] = Tally()
    return tally


def _bounded(tallies: dict[int, Tally], fade: Fade, at: Moment) -> Tally:
    """Return the sum over all principals, in whose means none outweighs all the others."""
    whole = Tally()
    if not tallies:
        return whole
    weights = {principal: _faded(tally, fade, at) for principal, tally in tallies.items()}
    whole.weight, counted = sum(weights.values()), 0.0
    for principal, weight in weights.items():
        tally, share = tallies[principal], _influence(principal, weight, whole.weight)
        counted += share
        whole.observed += share * min(1.0, _mean(tally.observed, tally.weight))
        whole.claimed += share * min(1.0, _mean(tally.claimed, tally.weight))
    whole.observed *= _mean(whole.weight, counted)
    whole.claimed *= _mean(whole.weight, counted)
    return whole


def _influence(principal: int, weight: float, whole: float) -> float:
    return weight if principal == CROWD else min(weight, max(whole - weight, INFLUENCE_LEAST))


def _measured(tallies: dict[int, Tally], fade: Fade, at: Moment) -> tuple[float, float]:
    """Return the weight and the mean of all principals' samples. With claims, it is their ratio."""
    parts = [
        (_mean(it.observed, it.claimed or it.weight), _faded(it, fade, at), principal)
        for principal, it in tallies.items()
    ]
    if len(parts) <= 1:
        return (parts[0][1], parts[0][0]) if parts else (0.0, 0.0)
    whole = sum([weight for _, weight, _ in parts])
    (highest, top), *others = sorted(
        [(mean, _influence(principal, weight, whole)) for mean, weight, principal in parts],
        reverse=True,
    )
    rest, total = sum([it for _, it in others]), sum([mean * it for mean, it in others])
    if rest >= WITNESS_LEAST:
        highest = min(highest, RATIO_MOST * total / rest)
    return whole, _mean(total + highest * top, rest + top)


def _spending(
    quoted: dict[int, Tally], unquoted: dict[int, Tally], fade: Fade, at: Moment, least: float = 0
) -> tuple[float, float]:
    """Return real over quoted dollars, and the dollars to expect if none are quoted."""
    if not (quoted or unquoted):
        return 1.0, 0.0
    (weight, ratio), (count, usd) = _measured(quoted, fade, at), _measured(unquoted, fade, at)
    return (
        1 + (ratio - 1) * min(1.0, weight) * (weight >= least),
        usd * min(1.0, count) * (count >= least),
    )
