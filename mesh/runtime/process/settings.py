"""A peer's settings: where each came from, when it ends, and how it is shown.

Those in `SAVED` are kept in ``mesh.json`` from one start to the next, each with its origin: the
path of a configuration file, or an option. The others last for one run, and are part of `Serving`.

When a peer starts with a file, a setting that came from that file ends with its line. The
exceptions are those whose end could delete data or stop work. These stay and are reported, as are
settings whose origin is unknown or another file. A release that records no origins drops them all
when it changes an entry, so an origin is never out of date.
"""

import hashlib
import shlex
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple
from urllib.parse import urlsplit

from msgspec.structs import replace

from mesh.definitions.limits import BOARD_QUOTA
from mesh.definitions.quantities import exact_duration, size_text
from mesh.local.ipc.discovery import BY_OPTION, PeerEntry
from mesh.local.notices.finding import Finding
from mesh.runtime.process.launcher import PROBE
from mesh.runtime.process.serve_file import AS_UP, Serving
from protocols.machine import MILLISECOND_NS
from protocols.reloads import Setting
from protocols.tasks.parameters import TaskParameters

CHECK = "settings"
SHOWN_BYTES, LIST_BYTES = 512, 4000
"""Longer texts and lists end with an ellipsis, so that all settings fit into one message."""
DEFAULTS = PeerEntry(name="", id="", pid_file="", socket="", agents=[PROBE])


def _receiver(notify: str) -> str:
    """Return only the host or the program, because the rest may hold a password or a token."""
    if "://" in notify.split()[0]:
        url = urlsplit(notify.strip())
        shown = f"{url.scheme}://{url.netloc.rpartition('@')[2]}"
        return shown if shown == notify else f"{shown}/…"
    program, *arguments = shlex.split(notify)
    return program + " …" * bool(arguments)


def _milliseconds(amount: int) -> str:
    return exact_duration(amount / 1000)


class Saved(NamedTuple):
    """How one setting is saved and shown.

    Attributes:
        field: Its name in `PeerEntry`.
        text: Formats a value that is not empty.
        unset: What an empty value stands for: another value, or words.
        stays: Whether it outlasts its line in the file.
    """

    field: str
    text: Callable[[Any], str] = str
    unset: int | str = "none"
    stays: bool = False


SAVED = {
    "agents": Saved("agents", ", ".join, stays=True),
    "python": Saved("python", unset="the peer's own"),
    "labels": Saved("labels", ", ".join),
    "secrets": Saved("secrets"),
    "env_file": Saved("env_file"),
    "notify": Saved("notify", _receiver),
    "memory": Saved("worker_memory", size_text, "no limit"),
    "recording": Saved("recording_mb", "{} MiB".format),
    "max_chain_tasks": Saved("chain_tasks", unset="each chain's own"),
    "retention": Saved(
        "retention_ms", _milliseconds, TaskParameters().runs_age_ns // MILLISECOND_NS, stays=True
    ),
    "quota": Saved("disk_quota", size_text, "all but a reserve", stays=True),
    "board_quota": Saved("board_quota", size_text, BOARD_QUOTA, stays=True),
    "blobs": Saved("blob_quota", size_text, stays=True),
}
"""The saved settings, by their keys in the file. Only `mesh up` reads `env_file`."""


def _for_one_run(serving: Serving) -> dict[str, str]:
    return {
        "durability": serving.durability,
        "temporary_disk": str(serving.temporary_disk).lower(),
        "drain": exact_duration(serving.drain_s),
        "monitor": ":".join(map(str, serving.monitor or ["none"])),
        "listen.host": serving.host or "the last one, or loopback",
        "listen.door": str(serving.door or "the last one, or a free one"),
        "listen.data": str(serving.data or "a free one"),
        "advertise.host": serving.shown_host or "as it listens",
        "advertise.door": str(serving.shown_door or "as it listens"),
        "advertise.data": str(serving.shown_data or "as it listens"),
        "connect": ", ".join(serving.connect) or "none",
        "seeds": ", ".join(seed.door for seed in serving.seeds) or "none",
    }


def fingerprints(table: Mapping[str, Any]) -> dict[str, str]:
    """Return a hash for each key of a configuration file, which shows a change and no secret."""
    lines = {key: value for key, value in table.items() if not isinstance(value, dict)}
    for name in table.keys() - lines.keys():
        lines |= {f"{name}.{key}": value for key, value in table[name].items()}
    return {key: hashlib.sha256(ascii(lines[key]).encode()).hexdigest()[:12] for key in lines}


def reset(entry: PeerEntry, keys: Iterable[str]) -> PeerEntry:
    """Return a peer's saved settings with those named in `keys` set back to their defaults."""
    fields = {SAVED[key].field for key in keys}
    return replace(
        entry,
        **{field: getattr(DEFAULTS, field) for field in fields},
        origins={field: it for field, it in entry.origins.items() if field not in fields},
        retention_text="" if "retention_ms" in fields else entry.retention_text,
    )


def ended(entry: PeerEntry, serving: Serving) -> list[str]:
    """Return the saved settings to reset at this start, because their file no longer has them.

    One that `Saved.stays` is left out, unless it has its default value anyway.
    """
    return [
        key
        for key, saved in SAVED.items()
        if entry.origins.get(saved.field) == serving.config
        and key not in serving.lines
        and (not saved.stays or _is_default(entry, saved))
    ]


def _is_default(entry: PeerEntry, saved: Saved) -> bool:
    value = getattr(entry, saved.field)
    return value in (getattr(DEFAULTS, saved.field), [])


def describe(
    entry: PeerEntry, serving: Serving = AS_UP, changes: Mapping[str, str] | None = None
) -> list[Setting]:
    """Return each of a peer's settings with its value and origin, as `mesh config` shows it.

    `changes` describes those that have been changed, but are not in force yet.
    """
    keys = [key for key in SAVED if key != "env_file" or not serving.in_foreground]
    settings = [_saved(key, entry, serving) for key in keys]
    for key, text in _for_one_run(serving).items():
        if key in serving.options:
            settings.append(Setting(key, text, "option"))
        elif key in serving.lines:
            settings.append(Setting(key, text, "file", serving.config))
        else:
            settings.append(Setting(key, text, "default"))
    if serving.config:
        settings.insert(0, Setting("config", serving.config, "option"))
    return [
        replace(
            each,
            value=_cut(
                each.value, LIST_BYTES if each.name in ("agents", "labels") else SHOWN_BYTES
            ),
            file=_cut(each.file),
            written=_cut(each.written),
            pending=_cut((changes or {}).get(each.name, "")),
        )
        for each in settings
    ]


def _saved(key: str, entry: PeerEntry, serving: Serving) -> Setting:
    saved = SAVED[key]
    value, origin = getattr(entry, saved.field), entry.origins.get(saved.field, "")
    if not value and isinstance(saved.unset, int):
        value = saved.unset
    setting = Setting(
        key,
        saved.text(value) if value else str(saved.unset),
        "file" if origin else "unknown",
        origin,
        amount=value if isinstance(value, int) else None,
        written=entry.retention_text if key == "retention" else "",
    )
    if value == [PROBE] or (not origin and _is_default(entry, saved)):
        return replace(setting, origin="default", file="")
    if origin == BY_OPTION:
        return replace(setting, origin="option", file="")
    is_missing = bool(serving.config) and key not in serving.lines
    return replace(setting, is_left_over=is_missing and not _is_default(entry, saved))


def _cut(text: str, limit: int = SHOWN_BYTES) -> str:
    data = text.encode(errors="replace")
    return data[:limit].decode(errors="ignore") + "…" * (len(data) > limit)


def findings(peer: str, settings: Sequence[Setting], options: str = "") -> Iterator[Finding]:
    """Yield warnings about settings that outlast their line in the file, or await a restart.

    `options` is appended to the commands that the warnings suggest.
    """
    for each in settings:
        if each.is_left_over:
            origin = f"it came from {each.file}" if each.file else "its origin was not recorded"
            yield Finding(
                CHECK, peer, "warning",
                f"{each.name} is still {each.value}, although the configuration file has no such "
                "line",
                f"{origin}, and it was kept because its end might delete data or stop work",
                f"add the line, or run `mesh config reset {each.name}{options}` on that host and "
                "restart the peer",
            )  # fmt: skip
    yield from pending(peer, settings)


def pending(peer: str, settings: Sequence[Setting]) -> Iterator[Finding]:
    """Yield a warning for each of a peer's settings that was changed and awaits a restart."""
    for each in settings:
        if each.pending:
            yield Finding(
                CHECK, peer, "warning", f"{each.name} {each.pending}",
                "a peer reads its settings as it starts, and a reload only adds agent files",
                "restart the peer when its configuration is as you want it",
            )  # fmt: skip
