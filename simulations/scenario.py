"""Scenarios: how many peers, which load, and what faults to expect. `plan.draw` draws the rest."""

from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Annotated

import msgspec

from mesh.core.settings import CoreSettings
from mesh.local.parsing.texts import parse_toml, read_at_most
from protocols.partitions.parameters import PARTITIONS_LIMIT
from simulations.clients.actors import ActorLoad
from simulations.clients.agents import AgentLoad
from simulations.clients.archivers import ArchiveLoad
from simulations.clients.blobs import BlobLoad
from simulations.clients.board import BoardLoad
from simulations.clients.customers import LimitLoad
from simulations.clients.erasers import EraseLoad
from simulations.clients.fleet import WorkerLoad
from simulations.clients.homes import HomeLoad
from simulations.clients.partitions import PartitionLoad
from simulations.clients.people import PeopleLoad
from simulations.clients.publishers import TopicLoad
from simulations.clients.queries import QueryLoad
from simulations.clients.runs import RunLoad
from simulations.clients.tasks import Load
from simulations.clients.tenants import TenantLoad
from simulations.clients.voting import VotingLoad
from simulations.schedule import DiskKind, Fault, Milliseconds, Share
from simulations.workloads.chains import ChainLoad
from simulations.workloads.coders import CoderLoad
from simulations.workloads.operators import OperatorLoad
from simulations.workloads.quotes import QuoteLoad
from simulations.workloads.reactions import ReactionLoad
from simulations.workloads.refunds import RefundLoad
from simulations.workloads.takers import TakerLoad
from simulations.world.keyrings import Signatures
from simulations.world.modelled_agents import Behaviour
from simulations.world.world import PARTITIONS
from simulations.zones import Sites

PEERS_MOST = 1_000
FOLDER = Path(__file__).parent / "scenarios"
LIES = {
    "garbler": "bytes that are no frames, and messages that are cut or swollen",
    "ghosts": "members that do not exist",
    "slanderer": "accusations of everybody, and false ones in others' names",
    "censor": "none of the rumours that it should pass on, or altered ones",
    "inflater": "incarnations beyond measure, its own and others'",
    "unrevealed": "bids that it never opens",
    "underbidder": "a better bid opened than was sealed",
    "defaulter": "work that it wins and never speaks of again",
    "meddler": "word of attempts that it was never given",
    "replayer": "whatever it ever heard or said, again",
    "flooder": "more than anybody wants to hear",
    "impersonator": "farewells and new doors in others' names",
    "latecomer": "results of attempts that are over, and false ones of others",
    "multitude": "that it is many: names, doors and boots beyond number",
    "poisoner": "times, loads and counts at the limits of what a message can hold",
    "understater": "bids that claim far too little, sealed and opened alike",
    "forker": "on the blackboard one thing to some and another to others, under one number",
    "repeater": "on the blackboard the same ops under two signatures",
    "forger": "ops of the blackboard that their writers never signed",
    "scribbler": "more on the blackboard than anybody wants to read, and beside the point",
    "futurist": "that what it writes is of years to come",
    "withholder": "that what others wrote is superseded by what is not",
    "overstater": "that it has, and has collected, what nobody ever wrote",
    "muffler": "for garbage collection, none of the signatures of others, or altered ones",
    "breeder": "in chains of the blackboard that are retired, and false lists of such chains",
    "sinkhole": "none of the blackboard's writes that it should pass on, though it shows them",
    "tamperer": "altered writes in place of those that it should pass on, and false checksums",
    "eraser": "on the blackboard that it supersedes what it never saw",
    "trespasser": "on the blackboard what its role does not allow",
    "counterfeiter": "that other bytes are a blob's",
    "equivocator": "as a leader, one proposal to some and another to others",
    "turncoat": "two answers to one ballot",
    "reticent": "few of its marks, and those to some only",
    "absentee": "nothing where it leads, though it is there",
    "shirker": "no answer to any ballot, though it is there",
    "dripper": "everything about votes as late as it can",
    "plagiarist": "in one ballot or epoch what others signed in another, in the log what was voted",
    "notary": "certificates, proofs and electorates that nobody but itself has signed",
    "perjurer": "to peers that are no electors, what never came of their orders",
    "grinder": "requests by the hundred until a panel suits it, and no secrets",
    "squatter": "that it hosts skills which its credential does not allow",
    "outcast": "no lie, but it is revoked, and goes on as if it were not",
}
"""Each kind of liar, and what it says."""
ELECTORS_LIES = (
    "equivocator", "turncoat", "reticent", "absentee", "shirker", "dripper", "plagiarist",
    "notary", "perjurer", "grinder",
)  # fmt: skip
"""Those that lie where something is voted on."""


Rate = Annotated[float, msgspec.Meta(ge=0)]
"""How many to expect in a virtual second."""


class Rates(
    msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, forbid_unknown_fields=True
):
    """What `draw` draws faults from.

    Kinds of faults have a rate: how many to expect in a virtual second, in the whole
    mesh. Shares and probabilities are from 0 to 1.
    """

    loss: Share = 0.0
    duplication: Share = 0.0
    reorder: Share = 0.0
    crashes: Rate = 0.0
    power: Share = 0.0
    """The share of crashes in which the whole machine loses power."""
    leaves: Rate = 0.0
    farewells: Share = 0.0
    """The share of leaves that are for good."""
    moves: Share = 0.0
    """The share of restarts that come back at another door."""
    pauses: Rate = 0.0
    cuts: Rate = 0.0
    partitions: Rate = 0.0
    one_way: Share = 0.5
    """The share of cuts, and of partitions, that are in one direction."""
    bad_links: Rate = 0.0
    """Links that get slow, narrow, lossy or all of it for a while."""
    lags: Rate = 0.0
    """A peer's copy of the blackboard is cut off from the others for a while."""
    roams: Rate = 0.0
    """A host sleeps, and wakes behind a router or at its own address."""
    disks: Rate = 0.0
    disk_kinds: tuple[DiskKind, ...] = (
        "full", "failing", "hanging", "slow", "rot", "rot-in-log",
    )  # fmt: skip
    clocks: Rate = 0.0
    wrong_clock: Rate = 0.0
    """The second peer's wall clock is set, by minutes or weeks."""
    restores: Rate = 0.0
    wiped: Share = 0.0
    """The share of restores in which the disk is empty."""
    losses: Rate = 0.0
    """Machines that are lost for good, disk and all."""
    joins: Rate = 0.0
    blackouts: Rate = 0.0
    """All processes die at once."""
    absences: Rate = 0.0
    """A peer is paused, down or cut off until its replicas have been replaced, and comes back."""
    absence_ms: Milliseconds = 12_000
    """An absence lasts up to this long, and at least half as long."""
    revocations: Rate = 0.0
    """Peers that are revoked."""
    disasters: Rate = 0.0
    """Failures of a majority of a partition's disks. They need a ``[partitions]`` table."""
    slow: Share = 0.0
    """The share of peers that are slow, four to twenty times."""
    ambushes: Share = 0.0
    """The share of sudden faults that wait for a commit, a vote or the like; see `ambushes.py`."""
    skipped: Share = 0.0
    """The chance of each kind of fault to be left out of a seed, so that seeds differ more."""
    down_most_ms: Milliseconds = 6_000
    """No peer is down, stopped or cut off for longer; at least a second."""


class Start(
    msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, forbid_unknown_fields=True
):
    """How the peers come up, before the load; all at once where nothing is said."""

    within_ms: Milliseconds = 0
    """Each starts at an instant of its own within so long."""
    agents_ms: Milliseconds = 0
    """Its agents attach within so long after it."""
    loss: Share = 0.0
    """The chance of each frame to be lost until the load begins."""


class Scenario(
    msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, forbid_unknown_fields=True
):
    """What may happen in a run; the seed draws what does."""

    name: str
    summary: str = ""
    peers: Annotated[int, msgspec.Meta(ge=1, le=PEERS_MOST)] = 5
    spares: Annotated[int, msgspec.Meta(ge=0)] = 0
    """So many of the peers, the last ones, begin only when a fault has them take a place."""
    behind_nat: Annotated[int, msgspec.Meta(ge=0)] = 0
    """So many peers, the last ones before spares and liars, are each behind a router."""
    hosts: Annotated[int, msgspec.Meta(ge=0)] = 0
    """The peers are on so many machines, in turn; 0: each has its own."""
    partition_count: Annotated[int, msgspec.Meta(ge=1, le=PARTITIONS_LIMIT)] = PARTITIONS
    """The number of partitions that hold the tasks."""
    duration_s: Annotated[float, msgspec.Meta(gt=0)] = 15.0
    """How long load and faults last; peace follows."""
    ends_early: bool = False
    """Peace ends soon after work has, once all see each other and all partitions have leaders."""
    sweep_every: Annotated[int, msgspec.Meta(ge=1)] = 1
    """`make sweep` runs a costly scenario only once in this many rounds."""
    sites: Sites = Sites()
    start: Start = Start()
    load: Load = Load()
    agents: AgentLoad = AgentLoad()
    workers: WorkerLoad = WorkerLoad()
    quotes: QuoteLoad = QuoteLoad()
    runs: RunLoad = RunLoad()
    actors: ActorLoad = ActorLoad()
    topics: TopicLoad = TopicLoad()
    reactions: ReactionLoad = ReactionLoad()
    chains: ChainLoad = ChainLoad()
    limits: LimitLoad = LimitLoad()
    tenants: TenantLoad = TenantLoad()
    people: PeopleLoad = PeopleLoad()
    homes: HomeLoad = HomeLoad()
    queries: QueryLoad = QueryLoad()
    archive: ArchiveLoad = ArchiveLoad()
    erasure: EraseLoad = EraseLoad()
    operators: OperatorLoad = OperatorLoad()
    takers: TakerLoad = TakerLoad()
    coders: CoderLoad = CoderLoad()
    board: BoardLoad = BoardLoad()
    blobs: BlobLoad = BlobLoad()
    voting: VotingLoad = VotingLoad()
    partitions: PartitionLoad | None = None
    """If set, the only load is that of clients who commit rows of their own."""
    refunds: RefundLoad | None = None
    """If set, the only load is an application that votes and runs exclusive tasks."""
    rates: Rates = Rates()
    faults: tuple[Fault, ...] = ()
    """Faults that strike in every run, beside those that are drawn."""
    behaviour: Behaviour = Behaviour(duration_ms=150, spread=0.9)
    curators: Annotated[int, msgspec.Meta(ge=0)] = 0
    """So many peers, the first ones, may write on the blackboard where only curators may."""
    liars: tuple[str, ...] = ()
    """Adversaries by name (`LIES`): the last peers of the mesh. ``each``: the seed draws one."""
    must_meet: tuple[str, ...] = ()
    """Coverage counters that a sweep has to reach; see `unmet`."""
    signatures: Signatures = "stand-in"
    settings: CoreSettings | None = None
    """Parameters of the cores; the defaults of production, where None."""


class PlanError(ValueError):
    """A plan or scenario cannot be read, or does not fit together. The message says where."""


def load_scenario(path: Path) -> Scenario:
    """Reads a scenario from a TOML file.

    Raises:
        OSError: there is no such file, or it cannot be read.
        PlanError: it holds no scenario; names file, key and place.
    """
    try:
        return msgspec.convert(parse_toml(read_file(path)), type=Scenario)
    except (msgspec.MsgspecError, ValueError) as error:
        raise PlanError(f"{path}: {error}") from None


def read_file(path: Path) -> bytes:
    """Read the file of a scenario or a plan.

    Raises:
        OSError: there is no such file, or it cannot be read.
        ValueError: it is longer than any of them.
    """
    with path.open("rb") as file:
        return read_at_most(file)


def _named() -> Iterator[Scenario]:
    for path in sorted(FOLDER.glob("*.toml")):
        yield load_scenario(path)
    for name in ELECTORS_LIES:
        yield _electors_scenario(name)
    for name, lie in LIES.items():
        if name in ELECTORS_LIES:
            continue
        yield Scenario(
            name=f"byzantine-{name}",
            summary=f"One liar: {lie}.",
            liars=(name,),
            curators=3 if name == "trespasser" else 0,
            board=BoardLoad(writes=60, guarded=0.7 if name == "trespasser" else 0),
            blobs=BlobLoad(puts=9 if name == "counterfeiter" else 0),
        )


def _electors_scenario(name: str) -> Scenario:
    """Return a scenario with many ballots and orders over bad links, and little else."""
    return Scenario(
        name=f"byzantine-{name}",
        summary=f"One liar among the electors: {LIES[name]}.",
        peers=7 if name in ("perjurer", "grinder") else 5,
        liars=(name,),
        load=Load(submissions=2),
        voting=VotingLoad(
            ballots=30,
            orders=50,
            electors={"perjurer": 4, "grinder": 7}.get(name, 0),
            changes=8 if name in ("plagiarist", "perjurer") else 0,
            panels=0.9 if name in ("shirker", "grinder") else 0.1,
            skew_ms=400,
        ),
        rates=Rates(
            loss=0.08,
            duplication=0.02,
            reorder=0.05,
            crashes=0.2,
            power=0.3,
            cuts=0.4,
            partitions=0.4,
            one_way=0.8,
        ),
    )


SCENARIOS: dict[str, Scenario] = {scenario.name: scenario for scenario in _named()}
"""Every named scenario."""


def unmet(scenario: Scenario, coverage: Mapping[str, int]) -> tuple[str, ...]:
    """Return what a scenario must cover, but a whole sweep has never met."""
    return tuple(what for what in scenario.must_meet if not coverage.get(what))
