"""Elements that show a diff, or the end of a transcript or an output, and say what they omit."""

import itertools
from collections.abc import Sequence

from mesh.web.excerpts import DiffExcerpt, tail_of
from mesh.web.widgets import code, text


class Diff:
    """A diff in colours. `label` is its name for screen readers."""

    def __init__(self, label: str) -> None:
        self._shown = DiffExcerpt()
        self._omitted = text(classes="notice warn")
        self._lines = code(classes="diff").props("role=group")
        self._lines.props["aria-label"] = label
        self._end = text(classes="muted")

    def show(self, excerpt: DiffExcerpt, advice: str) -> None:
        """Show an excerpt. If it leaves something out, `advice` says where the whole diff is."""
        self._omitted.text = self._end.text = f"{excerpt.omitted} {advice}" * bool(excerpt.omitted)
        self._lines.visible = self._end.visible = bool(excerpt.lines)
        if excerpt != self._shown:
            self._shown = excerpt
            with self._lines.clear():
                for classes, group in itertools.groupby(excerpt.lines, lambda it: it[0]):
                    text("\n".join(line for _, line in group), classes, "span")


class Tail:
    """The end of an output, scrolled to its last line. `label` is its name for screen readers."""

    def __init__(self, label: str) -> None:
        self._lines = code(classes="tail").props("role=group")
        self._lines.props["aria-label"] = label
        self._about = text(classes="muted")

    def show(self, lines: Sequence[str], advice: str, notes: Sequence[str] = ()) -> None:
        """Show the last lines with some `notes`. If any are cut, `advice` says where all are."""
        self._lines.text, cut = tail_of(lines)
        self._about.text = " ".join([*notes, cut, advice] if cut else notes)
