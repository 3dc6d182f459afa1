"""The checks of `mesh doctor` for the settings of all hosts."""

from collections.abc import Iterator, Sequence

from mesh.cli.cluster.config import PeerSettings, gather_settings
from mesh.cli.doctor.finding import Finding
from mesh.local.wording.peer_names import peer_names
from mesh.runtime.process import settings
from mesh.storage.folder import MeshFolder


def look(folder: MeshFolder, answering: Sequence[str]) -> Iterator[Finding]:
    """Ask for the settings of all members, by way of the local peers that answer."""
    peers, missing = gather_settings(folder, [it for it in folder.peers() if it.name in answering])
    for why in sorted({each["why"] for each in missing}):
        names = peer_names(each["name"] for each in missing if each["why"] == why)
        yield Finding("settings", "mesh", "ok", f"those of {names} were not checked: {why}")
    for peer in peers:
        yield from settings.findings(peer.name, peer.settings)
    yield from retentions(peers)


def retentions(peers: Sequence[PeerSettings]) -> Iterator[Finding]:
    """Warn if the peers that can lead partitions keep ended runs for different times."""
    kept: dict[tuple[int, str], list[str]] = {}
    for peer in peers:
        for each in peer.settings:
            if peer.may_lead and each.name == "retention":
                kept.setdefault((each.amount or 0, each.value), []).append(peer.name)
    if len(kept) > 1:
        times = (f"{text} at {peer_names(names)}" for (_, text), names in sorted(kept.items()))
        yield Finding(
            "retention", "mesh", "warning", f"the peers' retentions differ: {'; '.join(times)}",
            "the longest holds, so the others have no effect on replicated runs",
            "give all of them the same `retention`, and restart them; `mesh config` shows where "
            "each came from",
        )  # fmt: skip
