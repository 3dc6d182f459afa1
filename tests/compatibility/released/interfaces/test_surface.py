"""The names, parameters, commands, flags and local messages of the last release's manual remain."""

import builtins
import re
from functools import cache

import pytest

from tests.support.paths import ROOT
from tests.support.releases.release import LATEST, Version, at_hand

MADE_BY_US = (
    "Actor", "Blobs", "Board", "BoardPrefix", "ChildHandle", "Context", "Handle", "AsyncHandle",
    "Chain", "AsyncChain", "Memory", "MemoryBatch", "Reservation", "Skill", "StrongBoard", "Tokens",
    "Turn",
)  # fmt: skip
"""Classes whose objects people are given; how they are made is nobody's business."""
NAMED = (
    "mesh.agent.worker.main",
    "mesh.cli.main",
    "mesh.core.settings.CoreSettings",
    "mesh.integrations.durable.metering.set_price",
    "mesh.local.amounts.budget_of",
    "mesh.local.grants.Grant",
    "mesh.local.messages.PROTOCOL",
    "simulations.reexecute.reexecute",
    "simulations.schedule.Crash",
    "simulations.schedule.Cut",
)
"""The manual names these outside the public modules, or a peer imports them to run an agent."""
HELD = {"board": "Board", "board.strong": "StrongBoard", "blobs": "Blobs", "tokens": "Tokens"}
"""The entries that describe what clients and contexts hold, in their asynchronous form too."""
BREAKS = {}
"""Each finding that is a deliberate break, with words of its line in the changelog."""


def unannounced(broken):
    newest = (ROOT / "CHANGELOG.md").read_text().split("\n## ")[1]
    return [each for each in broken if each not in BREAKS or BREAKS[each] not in newest]


@pytest.fixture(scope="module")
def surfaces(tmp_path_factory):
    """What the release offers, and what today's code does."""
    folder = tmp_path_factory.mktemp("surface")
    today = Version(at_hand(folder).python, folder, {"PYTHONPATH": str(ROOT)})
    return [version.program("surface.py", *NAMED) for version in (LATEST.at(folder), today)]


@cache
def reference(name):
    (text,) = LATEST.pages(f"docs/reference/{name}.md").values()
    return text


def sections(text, marks):
    """Return the text below each heading whose marks match a pattern."""
    _, *parts = re.split(rf"^{marks} (.*)\n", text, flags=re.MULTILINE)
    return dict(zip(parts[::2], parts[1::2], strict=True))


def has_entry(member, text):
    """Return whether a member has a heading, or is in the first column of a table."""
    return bool(re.search(rf"^### \w+\.{member}$|^\| [^|]*`{member}`", text, re.MULTILINE))


def accepts(now, was):
    """Whether every call that was allowed still is; both are lists of parameters."""
    return not list(changed(now, was))


def changed(now, was):
    """Yield the parameters that no longer take what they took, and the new ones that are needed."""
    if was is None or now is None:
        return
    found = {name: (place, kind, *rest) for place, (name, kind, *rest) in enumerate(now)}
    kinds = {kind for _, kind, *_ in now}
    for place, (name, kind, has_default, default) in enumerate(was):
        if kind.startswith("VAR"):
            good = kind in kinds
        elif kind == "POSITIONAL_ONLY":
            good = place < len(now) and now[place][1].startswith("POSITIONAL")
        elif name not in found:
            good = "VAR_KEYWORD" in kinds
        else:
            place_now, kind_now, has_default_now, default_now = found[name]
            good = kind_now == kind or kind == "KEYWORD_ONLY"
            good &= kind == "KEYWORD_ONLY" or place_now == place
            good &= not has_default or (has_default_now and default_now == default)
        if not good:
            yield name
    before = {name for name, *_ in was}
    # Callers cannot name a parameter that is only positional, so it may be renamed.
    unnamed = [
        at for at, (_, kind, given, _) in enumerate(was) if kind == "POSITIONAL_ONLY" and not given
    ]
    for place, (name, kind, has_default, _) in enumerate(now):
        if not (has_default or kind.startswith("VAR") or name in before or place in unnamed):
            yield name


def test_python_names_take_what_they_took(surfaces):
    was, found = surfaces
    broken, compared = [], set()
    whole = "".join(reference(f"python/{page}") for page in was["entries"])
    public = {name for entries in was["entries"].values() for name in entries} | set(dir(builtins))
    for page, entries in was["entries"].items():
        texts = sections(reference(f"python/{page}"), "##")
        for name, before in entries.items():
            if (now := found["entries"][page].get(name)) is None:
                broken.append(f"{name} is gone from the page {page}")
                continue
            lost = (set(before["bases"]) & public) - set(now["bases"])
            broken += [f"{name} is no {base}" for base in sorted(lost)]
            # An asynchronous class is documented by its twin.
            text = texts[name] + texts.get(name.removeprefix("Async"), "")
            for member, call in before["members"].items():
                owner, _, last = member.rpartition(".")
                if member in before["inherited"] or (member == "" and name in MADE_BY_US):
                    continue
                if owner and not (owner in HELD and f"### {HELD[owner]}.{last}\n" in whole):
                    continue
                if member and not (owner or member.startswith("__") or has_entry(last, text)):
                    continue
                compared.add(f"{name}.{member}")
                if member not in now["members"]:
                    broken.append(f"{name}.{member} is gone")
                else:
                    parameters = changed(now["members"][member], call)
                    broken += [f"{name}.{member}: {each}" for each in parameters]
    assert {"Context.step", "AsyncClient.board.put", "Entry.writer", "Agent."} <= compared
    assert unannounced(broken) == []


def test_documented_names_are_imported_from_where_they_were(surfaces):
    was, found = surfaces
    documented = {name.rpartition(".")[2] for names in was["entries"].values() for name in names}
    assert "Client" in was["exports"]["mesh"]
    for module, names in was["exports"].items():
        assert documented & set(names) <= set(found["exports"][module]), module
    for path, before in was["named"].items():
        assert accepts(found["named"][path]["members"][""], before["members"][""]), path


def test_verbs_take_the_words_that_they_took(surfaces):
    was, found = surfaces
    broken = []
    texts = sections(reference("cli"), "###+")
    documented = {verb: texts[f"mesh {verb}"] for verb in was["verbs"] if f"mesh {verb}" in texts}
    assert {"up", "crew run", "board strong get"} <= set(documented)
    for verb, text in documented.items():
        before, now = was["verbs"][verb], found["verbs"].get(verb, {})
        broken += [f"mesh {verb} is gone"] * (verb not in found["verbs"])
        for name, word in before.items():
            if name.startswith("-") and name not in text:
                continue
            # An option is listed under its first spelling, and may have gained an earlier one.
            other = now.get(name) or next(
                (it for it in now.values() if name in it["spellings"]), None
            )
            if other is None:
                broken.append(f"mesh {verb}: {name} is gone")
                continue
            lost = set(word["spellings"]) - set(other["spellings"]) if name.startswith("-") else ()
            broken += [f"mesh {verb}: {each} is gone" for each in sorted(lost)]
            if (
                word["takes_a_value"] != other["takes_a_value"]
                # An argument that took one word may take any number.
                or other["repeats"]
                not in (word["repeats"], *([] if name.startswith("-") else [-1]))
                or (other["required"] and not word["required"])
            ):
                changed = [key for key in word if word[key] != other[key]]
                broken.append(f"mesh {verb} {name}: {', '.join(changed)} has changed")
        added = [name for name, word in now.items() if word["required"] and name not in before]
        broken += [f"mesh {verb}: {name} is needed" for name in added]
    assert unannounced(broken) == []


def test_local_messages_keep_their_fields_and_defaults(surfaces):
    was, found = surfaces
    assert "text" in was["messages"]["progress"]
    broken = []
    named = set(re.findall(r'[`"]([\w-]+)(?=[`"])', reference("local-protocol")))
    assert {"progress", "text"} <= named
    for kind, before in was["messages"].items():
        now = found["messages"].get(kind, {})
        for name, default in before.items():
            if not {kind, name} <= named:
                continue
            if name not in now:
                broken.append(f"{kind}: {name} is gone")
            elif default not in ("required", now[name]):
                broken.append(f"{kind}: the default of {name} was {default}, and is {now[name]}")
        added = [name for name, default in now.items() if default == "required"]
        broken += [f"{kind}: {name} is needed" for name in added if name not in before]
    assert broken == []


def test_what_is_no_longer_accepted_is_noticed():
    before = [["self", "POSITIONAL_OR_KEYWORD", False, None], ["ttl", "KEYWORD_ONLY", True, None]]
    more = [*before, ["new", "KEYWORD_ONLY", True, 1]]
    assert accepts(before, before)
    assert accepts(more, before)
    assert not accepts(before, more)
    assert not accepts([*before, ["new", "KEYWORD_ONLY", False, None]], before)
    assert not accepts([before[0], ["ttl", "KEYWORD_ONLY", False, None]], before)
    assert not accepts([before[1], before[0]], [before[0], ["ttl", *before[0][1:]]])
