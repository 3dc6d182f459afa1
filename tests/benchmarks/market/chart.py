"""Draws the benchmark's chart as SVG."""

from itertools import accumulate
from statistics import fmean

from tests.benchmarks.market.trial import HALF_WAY, OUTAGE_TASKS, TASKS, Routing, Trial

COLOURS = ("#d9730d", "#c23b5a", "#44546a", "#2f8f5b", "#8a5fb0", "#a9b4c2")
LEFT, WIDTH = 190, 480
TOP, HEIGHT = 250, 220


def chart(trials: list[Trial], routings: dict[str, list[Routing]], baseline: str) -> str:
    """Return bars of each router's loss, and lines of how its excess over the baseline grows."""
    parts = [
        '<svg xmlns="http://www.w3.org/2000/svg" width="800" height="520" viewBox="0 0 800 520" '
        'role="img" font-family="Helvetica, Arial, sans-serif" font-size="13" fill="#1f2328">',
        "<title>Cost plus the price of errors, for the market and other routers</title>",
        '<rect width="800" height="520" rx="6" fill="#fff"/>',
        *_bars(trials, routings),
        *_lines(trials, routings, baseline),
        "</svg>\n",
    ]
    return "\n".join(parts)


def _text(x: float, y: float, words: str, more: str = "") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}"{more and " " + more}>{words}</text>'


def _box(x: float, y: float, width: float, height: float, fill: str, opacity: float = 1) -> str:
    size = f'x="{x:.0f}" y="{y:.0f}" width="{width:.0f}" height="{height:.0f}"'
    return f'<rect {size} fill="{fill}" opacity="{opacity}"/>'


def _bars(trials: list[Trial], routings: dict[str, list[Routing]]) -> list[str]:
    title = "Dollars for 1,000 tasks: models (dark) plus errors (light). Less is better."
    parts = [_text(20, 28, title, 'font-weight="bold"')]
    means = {
        name: [fmean(it) for it in zip(*map(Trial.totals, trials, each), strict=True)]
        for name, each in routings.items()
    }
    scale = (WIDTH - 40) / max(total for _, _, total in means.values())
    for row, (name, (accuracy, usd, total)) in enumerate(means.items()):
        y, label = 44 + 27 * row, f"{1000 * total:.2f}, {100 * accuracy:.0f} % right"
        parts += [
            _text(LEFT - 10, y + 15, name, 'text-anchor="end"'),
            _box(LEFT, y, total * scale, 20, COLOURS[row], 0.45),
            _box(LEFT, y, usd * scale, 20, COLOURS[row]),
            _text(LEFT + total * scale + 8, y + 15, label),
        ]
    return parts


def _lines(trials: list[Trial], routings: dict[str, list[Routing]], baseline: str) -> list[str]:
    def losses(name: str) -> list[float]:
        pairs = list(zip(trials, routings[name], strict=True))
        return [fmean(trial.loss(it[at], at) for trial, it in pairs) for at in range(TASKS)]

    least = losses(baseline)
    excess = {
        name: list(accumulate(it - base for it, base in zip(losses(name), least, strict=True)))
        for name in routings
    }
    # The worst router would flatten the others, so its line leaves the chart.
    most = 1.25 * sorted(map(max, excess.values()))[-2] or 1.0
    step, bottom = WIDTH / TASKS, TOP + HEIGHT
    parts = [
        _text(20, TOP - 22, f"Dollars above the {baseline}, summed up", 'font-weight="bold"'),
        _box(LEFT + HALF_WAY * step, TOP, OUTAGE_TASKS * step, HEIGHT, "#eef0f3"),
        _text(LEFT + HALF_WAY * step, TOP - 4, "outage; a new agent joins", 'font-size="11"'),
        _text(LEFT + WIDTH + 24, bottom + 22, "tasks"),
    ]
    for at in range(0, TASKS + 1, 100):
        parts.append(_text(LEFT + at * step, bottom + 22, str(at), 'text-anchor="middle"'))
    for share in (0, 0.5, 1):
        y = bottom - share * HEIGHT + 4
        parts.append(_text(LEFT - 10, y, f"{share * most:.2f}", 'text-anchor="end"'))
    for colour, values in zip(COLOURS, excess.values(), strict=True):
        points = " ".join(
            f"{LEFT + at * step:.0f},{bottom - values[at] / most * HEIGHT:.0f}"
            for at in range(0, TASKS, 5)
            if values[at] <= most
        )
        parts.append(
            f'<polyline points="{points}" fill="none" stroke="{colour}" stroke-width="2"/>'
        )
    return parts
