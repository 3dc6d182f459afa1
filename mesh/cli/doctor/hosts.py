"""The checks of `mesh doctor` for hosts that the mesh depends on, and for cloned ones."""

from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from mesh.cli.doctor.finding import Finding
from mesh.cli.doctor.peers import ASK_S, REACH_S, Seen
from mesh.local.ipc.one_shot_request import NoAnswer, QuestionRefused, ask
from mesh.local.wording.drain_warnings import THERE
from protocols.quorum import quorum
from protocols.signals import host_of

CHECK = "single-host"
LOOPBACK = ("127.", "localhost", "[::1]")


def look(folder: Any, peers: list[Seen]) -> Iterator[Finding]:
    """Ask the local peers, which all answer, about electors, issuers and appointments."""
    issuers: set[str] = set()
    sockets = {entry.name: Path(entry.socket) for entry in folder.peers()}
    for peer in peers:
        try:
            told = ask(sockets[peer.name], "appointments", timeout_s=ASK_S)
        except (NoAnswer, QuestionRefused) as error:
            yield Finding(
                CHECK, peer.name, "warning", f"not checked: {error}",
                "the mesh may depend on one host", "run `mesh doctor` again",
            )  # fmt: skip
            return
        issuers.update(told["issuers"])
        for row in told["pending"]:
            yield Finding(
                "appointment", row["name"], "warning",
                "has not yet become the elector or issuer that its invitation named",
                row["why"],
                f"{peer.name} keeps trying for a week; `mesh revoke {row['id']}` removes the peer",
            )  # fmt: skip
    if peers:
        yield from _clones(sockets[peers[0].name])
        status = peers[0].status
        hosts = hosts_of([status, *status["members"]], {entry.id for entry in folder.peers()})
        yield from findings(hosts, (status.get("electorate") or {}).get("electors", []), issuers)


def _clones(socket: Path) -> Iterator[Finding]:
    try:
        rows = ask(socket, "clones", timeout_s=REACH_S)
    except (NoAnswer, QuestionRefused):
        return
    for row in rows:
        yield Finding(
            "clone", row["name"], "warning",
            f"its key answers at {' and at '.join(row['addresses'])}",
            "unless both addresses lead to one process, a copy of its disk runs beside the "
            "original, and each gets messages that are meant for the other",
            "stop the copy, delete its folder and restart the original; a new host must run "
            "`mesh join` in an empty folder",
        )  # fmt: skip


def hosts_of(members: list[dict[str, Any]], local: set[str]) -> dict[str, str]:
    """Return the host of each live member, by id. Over loopback, a folder stands for a host."""
    peers: dict[str, list[dict[str, Any]]] = {}
    for member in members:
        if member["state"] in THERE:
            host = host_of(member["address"])
            if host.startswith(LOOPBACK):
                host = "" if member["id"] in local else member["id"]
            peers.setdefault(host, []).append(member)
    return {
        member["id"]: f"the host of {min(each['name'] for each in together)}"
        for together in peers.values()
        for member in together
    }


def findings(hosts: dict[str, str], electors: list[str], issuers: set[str]) -> Iterator[Finding]:
    """Say whether decisions and admission would survive the loss of any one of the `hosts`."""
    if len(set(hosts.values())) <= 1:
        return
    votes = Counter(hosts[each] for each in electors if each in hosts)
    spare = votes.total() - quorum(len(electors)) if electors else -1
    needed = sorted(host for host, count in votes.items() if count > spare)
    if not needed and spare >= 0:
        yield Finding(CHECK, "electors", "ok", "they keep their quorum if any one host is lost")
    elif spare >= 0:  # A quorum that is already lost is reported as a problem elsewhere.
        yield Finding(
            CHECK, "electors", "warning", f"their quorum depends on {', and on '.join(needed)}",
            "without a quorum, decisions, the strong board and exclusive tasks stop",
            "run electors on three or more hosts: `mesh electors add PEER…` appoints members, and "
            "`mesh invite --elector` a newcomer",
        )  # fmt: skip
    issuing = sorted({hosts[each] for each in issuers if each in hosts})
    if len(issuing) > 1:
        yield Finding(CHECK, "issuers", "ok", f"{len(issuing)} hosts can admit and renew peers")
        return
    yield Finding(
        CHECK, "issuers", "warning",
        f"only {issuing[0]} is a known issuer" if issuing else "no appointed issuer is running",
        "without an issuer, nobody can join and credentials expire. The founder's issuer.key is "
        "only counted on its own host",
        "run issuers on two or more hosts: `mesh issuer add PEER` appoints a member, and `mesh "
        "invite --issuer` a newcomer",
    )  # fmt: skip
