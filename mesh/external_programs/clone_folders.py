"""Writes the ``.git`` folder of a private clone, and reads the refs that a command has left there.

The folder is written directly, in the layout of gitrepository-layout(5). `git clone` would make the
user's repository the clone's remote, and would lose its settings. It is read directly too, because
git would obey the settings that the command may have changed.
"""

import contextlib
import os
import re
import shutil
from collections.abc import Mapping, Sequence
from pathlib import Path

from mesh.external_programs.git import git, line, quoted
from mesh.external_programs.repositories import ID, Repository

Settings = Sequence[tuple[str, str, str]]

_KEYS = ("git-crypt", "crypt")
"""Where git-crypt and transcrypt keep what their filters need."""
_NOT_INHERITED = re.compile(
    r"include(if)?\..*|core\.(worktree|bare|repositoryformatversion)|lfs\.storage"
    r"|extensions\.(?!objectformat|partialclone).*"
)
_FIXED = {
    "core.repositoryformatversion": "1", "core.bare": "false", "core.logallrefupdates": "true",
    "core.splitindex": "false", "core.fsmonitor": "false", "gc.auto": "0",
    "maintenance.auto": "false",
}  # fmt: skip
_HARMLESS = re.compile(
    r"(core|user|author|committer|remote|branch|url|submodule|filter|diff|merge|lfs|extensions|index"
    r"|init|pull|rebase|i18n|transcrypt)\..*(?<!\.askpass)(?<!\.sshcommand)(?<!token)(?<!password)"
    r"|transcrypt\..*|http\.sslca(info|path)",
    re.DOTALL,
)
"""The settings that a sandbox gets. Any other may hold a credential, or need one."""
_LOGIN = re.compile(r"\b(https?://)[^/\s]*@", re.IGNORECASE)
INHERITED = "config.inherited"
"""The file with the user's own settings, if some of them depend on where a repository is."""
READ_LIMIT = 64 * 1024 * 1024
"""The size of a file of refs, above which it is not read."""


def _copy_keys(repository: Repository, folder: Path) -> None:
    """Give a checkout's own git folder the keys of the filters that encrypt."""
    for name in _KEYS:
        for source in (repository.own / name, repository.shared / name):
            if source.is_dir() and not (folder / name).exists():
                shutil.copytree(source, folder / name)


def without_credentials(settings: Settings) -> Settings:
    """Return the settings for a confined clone, which cannot read the user's global ones."""
    return [
        ("local", _LOGIN.sub(r"\1", name), _LOGIN.sub(r"\1", value))
        for _, name, value in settings
        if _HARMLESS.fullmatch(name)
    ]


def write_folder(
    folder: Path, repository: Repository, settings: Settings, head: str, fetched: Mapping[str, str]
) -> dict[str, str]:
    """Write a clone's folder without an index. Return its refs, of which `fetched` are newer."""
    for name in ("objects/info", "objects/pack", "refs/heads", "refs/tags", "info"):
        (folder / name).mkdir(parents=True)
    form, kinds = "%(refname) %(objectname) %(symref)", ("refs/heads", "refs/remotes", "refs/tags")
    listed = line(git(repository.inside, "for-each-ref", f"--format={form}", *kinds))
    rows = [row.split(" ") for row in listed.split("\n") if row]
    refs = {name: id for name, id, target in rows if not target} | dict(fetched)
    own = [(name, value) for scope, name, value in settings if scope in ("local", "worktree")]
    # A condition such as gitdir: holds for the user's checkout, but not where the clone is.
    scopes = {scope for scope, name, _ in settings if name.startswith("includeif.")}
    wider = [
        (name, value) for scope, name, value in settings if scope in scopes - {"local", "worktree"}
    ]
    submodules = [name for name, _ in own if re.fullmatch(r"submodule\..+\.url", name)]
    inactive = {f"{name.removesuffix('url')}active": "false" for name in submodules}
    files = {name: f"ref: {target}\n" for name, _, target in rows if target} | {
        "HEAD": f"{head}\n",
        "config": _config(repository, own, _FIXED | inactive, INHERITED),
        INHERITED: _config(repository, wider, {}),
        "packed-refs": "".join(f"{id} {name}\n" for name, id in refs.items()),
        "objects/info/alternates": f"{repository.shared / 'objects'}\n",
    }
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(os.fsencode(text))
    for name in ("shallow", "info/exclude", "info/attributes", "info/sparse-checkout"):
        source = repository.own if name == "info/sparse-checkout" else repository.shared
        with contextlib.suppress(FileNotFoundError):
            shutil.copyfile(source / name, folder / name)
    _copy_keys(repository, folder)
    return refs


def _config(
    repository: Repository, given: list[tuple[str, str]], fixed: Mapping[str, str], first: str = ""
) -> str:
    """Return a file of settings, which includes the file `first`."""
    lines = [_config_line("include.path", first)] if first else []
    for name, value in given:
        if name not in fixed and not _NOT_INHERITED.fullmatch(name):
            is_url = re.fullmatch(r"remote\..+\.(push)?url", name)
            is_path = is_url and _is_relative(repository, value)
            whole = os.path.normpath(repository.top / value) if is_path else value
            lines.append(_config_line(name, whole))
    return "".join([*lines, *(_config_line(name, value) for name, value in fixed.items())])


def _is_relative(repository: Repository, url: str) -> bool:
    return url != "." and ":" not in url and os.path.exists(repository.top / url)


def _config_line(name: str, value: str) -> str:
    section, _, key = name.rpartition(".")
    section, has_more, subsection = section.partition(".")
    return f"[{section}{f' {quoted(subsection)}' * bool(has_more)}]\n\t{key} = {quoted(value)}\n"


def read_refs(folder: Path) -> dict[str, str]:
    """Return the ids that a clone's refs name, with that of HEAD if it has one."""
    refs = {name: id for id, _, name in (it.partition(" ") for it in _lines(folder, "packed-refs"))}
    for path in sorted(folder.glob("refs/**/*")):
        name = str(path.relative_to(folder))
        refs[name] = "".join(_lines(folder, name)[:1])
    for text in _lines(folder, "HEAD")[:1]:
        refs["HEAD"] = refs.get(text.removeprefix("ref: "), text)
    return {name: id for name, id in refs.items() if ID.fullmatch(id)}


def read_log(folder: Path, ref: str) -> list[tuple[str, str]]:
    """Return the ids that a ref of a clone has had, each with the reason, and the latest last."""
    rows = [(row.split(" ")[1:2], row.partition("\t")[2]) for row in _lines(folder, f"logs/{ref}")]
    return [(id[0], why) for id, why in rows if id and ID.fullmatch(id[0])]


def read_fetched(folder: Path) -> list[str]:
    """Return the ids that a clone's last fetch has brought from another repository."""
    rows = [row for row in _lines(folder, "FETCH_HEAD") if not row.endswith(("of .", "\t."))]
    return [id for row in rows if ID.fullmatch(id := row.partition("\t")[0])]


def read_merging(folder: Path) -> list[str]:
    """Return the ids of the commits whose merge has been begun in a clone."""
    return [id for id in _lines(folder, "MERGE_HEAD") if ID.fullmatch(id)]


def _lines(folder: Path, name: str) -> list[str]:
    path = folder / name
    if not path.is_file():
        return []
    if path.stat().st_size > READ_LIMIT:
        raise OSError(f"{path} is too large to be read")
    return os.fsdecode(path.read_bytes()).split("\n")
