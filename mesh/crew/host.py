"""What the parts of one `mesh crew run` share."""

import contextlib
import threading
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from mesh import Cancelled, Context, MeshError
from mesh.crew import agreement
from mesh.crew.board import ITEMS, CrewBoard
from mesh.crew.branches import Branch
from mesh.crew.confinement import sandbox_overruled
from mesh.crew.errors import Unreachable
from mesh.crew.records import Item, Names, Order
from mesh.crew.repository import Repository
from mesh.crew.settings import Settings
from mesh.crew.stages import Facts, Rules
from mesh.external_programs.git import Check


@dataclass
class Host:
    """A machine that runs a crew, and so may test and land.

    Attributes:
        verify: Returns what a certificate proves, as ``mesh verify --json`` prints it.
        began: When this run began. The time before that is no item's.
        stopped: Is set when the running attempts and tests have to stop.
    """

    settings: Settings
    repository: Repository
    branch: Branch
    board: CrewBoard
    verify: Callable[[bytes], Mapping[str, Any]]
    began: float = field(default_factory=time.time)
    stopped: threading.Event = field(default_factory=threading.Event)

    @property
    def names(self) -> Names:
        """The names of the crew's skills and entries."""
        return self.board.names

    @property
    def rules(self) -> Rules:
        """The settings that `stages` needs."""
        settings = self.settings
        return Rules(
            settings.rounds, bool(settings.reviewers), bool(settings.publish), settings.trusted,
            bool(settings.judges), settings.checks_digest,
        )  # fmt: skip

    @property
    def agreed(self) -> dict[str, Any]:
        """This host's values of the rules that all hosts must share."""
        rules = self.settings.rules | {agreement.PATH: agreement.path_of(self.branch.url)}
        if self.settings.base is None:  # It follows the crew's.
            return rules
        return rules | {"base": self.branch.base.rule if self.branch.base else ""}

    def overruled(self) -> str:
        """Return why this run must stop, if another host has changed the crew's rules, or ""."""
        if self.branch.remote and (why := sandbox_overruled(self.settings, self.board)):
            return why
        header = self.board.header()
        if header is None or not (names := agreement.differences(header, self.agreed)):
            return ""
        return f"the run at {header.host} has changed the crew's {', '.join(names)}"

    def agents(self) -> list[str]:
        """Return the agents that can work now, on any machine."""
        rows = self.board.client.agents(self.names.skill("code"))
        return sorted(row["agent"] for row in rows if row["hosts"])

    def voters(self) -> tuple[int, int]:
        """Return how many electors have a voter now, and how many a certificate needs."""
        client = self.board.client
        electors = client.ask("electorate")["electors"]
        hosts = {name for row in client.agents(self.names.skill("vote")) for name in row["hosts"]}
        present = [it for it in client.peers() if it["id"] in electors and it["name"] in hosts]
        return len(present), len(electors) - (len(electors) - 1) // 3

    def facts(
        self, item: Item, orders: Sequence[Order], present: Collection[str], agents: Sequence[str]
    ) -> Facts:
        """Return what decides an item's way. `present` are the ids that the backlog has."""
        landings = self.branch.landings
        if item.merge is not None:
            return Facts(item, orders, self.commits(item), agents=agents)
        renamed, reverted = landings.renamed(item, present), landings.reverted.get(item.id)
        served = landings.orders_of(item.id)
        return Facts(item, orders, self.commits(item), renamed, agents, reverted, served)

    def commits(self, item: Item) -> dict[str, str]:
        """Return the commits as which an item has landed, by the digests of their texts."""
        if item.merge is None:
            return self.branch.landings.of(item.id)
        tip, commit = self.branch.tip, item.merge.commit
        return (
            {item.text_digest: commit} if tip and self.repository.contains([tip], [commit]) else {}
        )

    def read_facts(self, id: str, agents: Sequence[str] = ()) -> Facts:
        """Return an item's facts, as the blackboard has them now."""
        if (item := self.board.item(id)) is None:
            raise Unreachable(f"the item {id} has not reached this peer's blackboard yet")
        present: Collection[str] = ()
        if self.branch.landings.renamed(item, present):
            present = {it.id for it in self.board.all(ITEMS, Item).values() if not it.is_removed}
        return self.facts(item, self.board.orders(id), present, agents)

    def obtain(self, commits: Sequence[str]) -> None:
        """Fetch commits of the branch or its base that another host has seen, and this lacks."""
        for source in (self.branch, self.branch.base):
            if source and source.remote and not all(map(self.repository.resolve, commits)):
                source.refresh()

    def watch(self, hear: Callable[[str], None], reload: Callable[[], None]) -> None:
        """Have a thread pass on each key that changes, and call `reload` after any gap."""

        def follow() -> None:
            while not self.stopped.is_set():
                with contextlib.suppress(MeshError, TimeoutError):
                    for change in self.board.client.board.watch(self.names.key("")):
                        hear(change.key)
                self.stopped.wait(1)
                reload()

        threading.Thread(target=follow, name="crew-watch", daemon=True).start()

    def check_for(self, ctx: Context | None) -> Check:
        """Return a function that raises `Cancelled` once a handler, or this host, has to stop."""

        def check() -> None:
            if self.stopped.is_set() or (ctx is not None and ctx.cancelled):
                raise Cancelled("the crew was stopped")

        return check
