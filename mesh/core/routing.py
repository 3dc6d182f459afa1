"""Routes the events of each machine to the other machines, as their commands.

The protocols know nothing of each other; this table is all that joins them.
"""

from collections.abc import Callable
from itertools import starmap
from typing import Any

import msgspec

from mesh.core import offers, waiting_skills
from mesh.definitions.limits import RECORDS_PREFIX
from protocols.auction import commands as auction_commands
from protocols.auction.messages import KINDS as AUCTION_KINDS
from protocols.auction.records import RECORDS as AUCTION_RECORDS
from protocols.backups import COMMANDS as BACKUP_COMMANDS
from protocols.backups import KINDS as BACKUP_KINDS
from protocols.blackboard import commands as board_commands
from protocols.blackboard.events import EntriesChanged
from protocols.blackboard.keys import REGISTER
from protocols.blackboard.messages import KINDS as BOARD_KINDS
from protocols.blackboard.records import RECORDS as BOARD_RECORDS
from protocols.blobs import commands as blob_commands
from protocols.blobs.messages import KINDS as BLOB_KINDS
from protocols.blobs.records import RECORDS as BLOB_RECORDS
from protocols.board_view import BoardOpened, KeysChanged
from protocols.event_search import KINDS as EVENT_KINDS
from protocols.event_search import SendEventSearch
from protocols.features import COMMANDS as FEATURE_COMMANDS
from protocols.features import KINDS as TASK_KINDS
from protocols.gossip import commands as gossip_commands
from protocols.gossip.events import AnsweredIndirectly
from protocols.gossip.messages import KINDS as GOSSIP_KINDS
from protocols.gossip.records import RECORDS as GOSSIP_RECORDS
from protocols.invitations import commands as invitation_commands
from protocols.invitations.records import RECORDS as INVITATION_RECORDS
from protocols.majority_clock import DateNoted, TimeSkipped
from protocols.partitions import events as partition_events
from protocols.partitions.commands import COMMANDS as PARTITION_COMMANDS
from protocols.partitions.commands import Commit
from protocols.partitions.messages import KINDS as PARTITION_KINDS
from protocols.partitions.routes import peer_of
from protocols.partitions.storage.store import Change
from protocols.quotes import QuotesAsked, QuotesMade, QuotesOpened, QuotesWanted
from protocols.reloads import KINDS as RELOAD_KINDS
from protocols.reloads import SendReload
from protocols.signals import (
    AwaitVector,
    CapacityChanged,
    ClocksJudged,
    ClocksWanted,
    CompletionObserved,
    ContactLost,
    ContactResumed,
    CredentialRenewed,
    DamageMet,
    DepartureLearned,
    DrainsKnown,
    JoinBegun,
    LoadChanged,
    MemberDown,
    MemberForgotten,
    MembersRemembered,
    MemberSuspected,
    MemberUp,
    NeighboursChanged,
    PartitionLed,
    PartitionLost,
    PartitionRouted,
    PeerBarred,
    PeersBlocked,
    PeersWithdrawn,
    PricesListed,
    PricesWanted,
    RowsChanged,
    RowsCommitted,
    SlotsGranted,
    SlotsLost,
    SlotsRecalled,
    SlotsReturned,
    SlotsWanted,
    SlotsWon,
    SpaceReported,
    TasksKept,
    TroubleNoted,
    VectorAwaited,
    WorkObserved,
)
from protocols.tasks import commands as task_commands
from protocols.tasks import events as task_events
from protocols.tasks.records import RECORDS as TASK_RECORDS
from protocols.voting import commands as voting_commands
from protocols.voting import events as voting_events
from protocols.voting.ledger import Acquire, Release, Renew, with_vector
from protocols.voting.messages import BALLOT_KINDS, LOG_KINDS
from protocols.voting.records import BALLOT_RECORDS, LOG_RECORDS

RECORD_KINDS: dict[str, tuple[type[msgspec.Struct], ...]] = {
    "gossip": GOSSIP_RECORDS,
    "auction": AUCTION_RECORDS,
    "tasks": TASK_RECORDS,
    "board": BOARD_RECORDS,
    "voting": BALLOT_RECORDS,
    "log": LOG_RECORDS,
    "invitations": INVITATION_RECORDS,
    "blobs": BLOB_RECORDS,
    "clock": (DateNoted,),
}
"""The types of journal records that each machine may have written."""

MACHINE_OF: dict[type[msgspec.Struct], str] = {
    **dict.fromkeys(GOSSIP_KINDS, "gossip"),
    **dict.fromkeys(AUCTION_KINDS, "auction"),
    **dict.fromkeys(TASK_KINDS, "tasks"),
    **dict.fromkeys(BLOB_KINDS, "blobs"),
    **dict.fromkeys(PARTITION_KINDS, "partitions"),
    **dict.fromkeys(BOARD_KINDS, "board"),
    **dict.fromkeys(BALLOT_KINDS, "voting"),
    **dict.fromkeys(LOG_KINDS, "log"),
    **dict.fromkeys(RELOAD_KINDS, "reloads"),
    **dict.fromkeys(BACKUP_KINDS, "backups"),
    **dict.fromkeys(EVENT_KINDS, "events"),
}
"""The machine that handles each type of message."""

Routed = tuple[str, msgspec.Struct]

GOSSIP, AUCTION, TASKS, INVITATIONS = "gossip", "auction", "tasks", "invitations"
BLOBS, PARTITIONS, CLOCK = "blobs", "partitions", "clock"
BOARD, VOTING, LOG = "board", "voting", "log"
RELOADS, BACKUPS, EVENTS = "reloads", "backups", "events"
SHARES_KEPT_MS = 30 * 86_400_000
"""A leader's share of an agent's record is deleted if it has not changed for this long."""


def _load_observed(event: task_events.LoadObserved) -> list[Routed]:
    return [
        (GOSSIP, gossip_commands.SetLoad(event.load_ms)),
        (AUCTION, LoadChanged(event.peer, event.load_ms)),
        (TASKS, LoadChanged(event.peer, event.load_ms)),
    ]


def _offer_posted(event: task_events.OfferPosted) -> list[Routed]:
    return [(BOARD, offers.offer_written(event))]


def _places_claimed(event: task_events.PlacesClaimed) -> list[Routed]:
    return [(BOARD, offers.claim_written(event))]


def _shares_changed(event: task_events.SharesChanged) -> list[Routed]:
    edits = [
        board_commands.Edit(key, "put", share, type=REGISTER, ttl_ms=SHARES_KEPT_MS)
        for key, share in event.shares
    ]
    return [(BOARD, board_commands.WriteBoard(offers.REQUEST, tuple(edits)))]


def shares_seen(event: EntriesChanged) -> list[Routed]:
    """Tell the tasks which shares of agents' records have changed on the blackboard."""
    if event.is_partial:
        return [(TASKS, task_commands.SharesSeen(None))]
    keys = tuple([key for key in event.keys if key.startswith(RECORDS_PREFIX)])
    return [(TASKS, task_commands.SharesSeen(keys))] if keys else []


def shares_refused(command: object) -> list[Routed]:
    """Tell the tasks if a command that was refused would have written their shares."""
    edits = command.edits if isinstance(command, board_commands.WriteBoard) else ()
    keys = tuple([edit.key for edit in edits if edit.key.startswith(RECORDS_PREFIX)])
    return [(TASKS, task_commands.SharesRefused(keys))] if keys else []


def _lease_asked(event: task_events.LeaseAsked) -> list[Routed]:
    action: voting_commands.LeaseAction
    if event.verb == "acquire":
        action = Acquire(event.name, event.holder, event.ttl_ms)
    elif event.verb == "renew":
        action = Renew(event.name, event.token, event.ttl_ms)
    else:
        action = Release(event.name, event.token)
    return [(LOG, voting_commands.AskLease(event.request, with_vector(action, event.vector)))]


def _lease_answered(event: voting_events.LeaseAnswered) -> list[Routed]:
    told = task_commands.LeaseTold(
        event.request, event.action.verb, event.action.name, event.is_done, event.reason,
        event.text, event.token, event.ends_ms, event.since, event.vector,
    )  # fmt: skip
    return [(TASKS, told)]


def _disk_found_old(event: voting_events.DiskFoundOld) -> list[Routed]:
    return [(VOTING, event), (LOG, event)]


def _rows_changed(event: RowsChanged) -> list[Routed]:
    changes = tuple(starmap(Change, event.changes))
    return [(PARTITIONS, Commit(event.partition, event.number, changes, is_throttled=True))]


def _leadership_started(event: partition_events.LeadershipStarted) -> list[Routed]:
    led = PartitionLed(event.partition, event.partitions, event.generation.number, event.term)
    return [(TASKS, led)]


def _route_changed(event: partition_events.RouteChanged) -> list[Routed]:
    route = event.route
    voters, learners = tuple(map(peer_of, route.voters)), tuple(map(peer_of, route.learners))
    leader = peer_of(route.leader)
    return [(TASKS, PartitionRouted(route.partition, event.partitions, leader, voters, learners))]


def _leadership_ended(event: partition_events.LeadershipEnded) -> list[Routed]:
    return [(TASKS, PartitionLost(event.partition))]


def _committed(event: partition_events.Committed) -> list[Routed]:
    return [(TASKS, RowsCommitted(event.partition, event.number, event.copies))]


TAKERS: dict[type[msgspec.Struct], tuple[str, ...]] = {
    MemberSuspected: (TASKS, BOARD),
    NeighboursChanged: (BOARD, PARTITIONS, VOTING, LOG, CLOCK, TASKS),
    JoinBegun: (BOARD, TASKS),
    ContactLost: (BOARD,),
    ContactResumed: (TASKS, BOARD),
    MemberUp: (TASKS, AUCTION, BLOBS, BOARD, VOTING, LOG, PARTITIONS, CLOCK),
    ClocksWanted: (GOSSIP,),
    ClocksJudged: (PARTITIONS,),
    MemberDown: (AUCTION, TASKS, BLOBS, BOARD, VOTING, LOG, PARTITIONS),
    MembersRemembered: (TASKS, BLOBS),
    DepartureLearned: (BOARD, TASKS),
    DrainsKnown: (TASKS, BLOBS, BOARD),
    MemberForgotten: (AUCTION, TASKS, BLOBS, BOARD, VOTING, LOG),
    LoadChanged: (AUCTION, TASKS),
    CredentialRenewed: (BOARD, PARTITIONS),
    SlotsWanted: (AUCTION,),
    SlotsReturned: (AUCTION,),
    WorkObserved: (AUCTION,),
    CapacityChanged: (AUCTION,),
    CompletionObserved: (AUCTION,),
    PeerBarred: (AUCTION,),
    QuotesWanted: (AUCTION,),
    QuotesMade: (AUCTION,),
    QuotesAsked: (TASKS,),
    QuotesOpened: (TASKS,),
    PricesWanted: (AUCTION,),
    PricesListed: (TASKS,),
    SlotsWon: (TASKS,),
    SlotsLost: (TASKS,),
    SlotsRecalled: (TASKS,),
    SlotsGranted: (TASKS,),
    SpaceReported: (TASKS,),
    PeersWithdrawn: (TASKS,),
    TroubleNoted: (PARTITIONS,),
    DamageMet: (PARTITIONS,),
    TasksKept: (PARTITIONS,),
    KeysChanged: (TASKS,),
    task_events.ScoreCommitted: (TASKS,),
    BoardOpened: (TASKS,),
    AwaitVector: (BOARD,),
    VectorAwaited: (TASKS,),
    voting_events.LotWanted: (LOG,),
    voting_events.LotDrawn: (VOTING,),
    voting_events.ElectorateHeard: (LOG,),
    voting_events.ElectorateSettled: (VOTING,),
    voting_events.VoterContradicted: (VOTING,),
    voting_events.ElectorContradicted: (VOTING,),
    voting_events.LogContradicted: (VOTING,),
}
"""For each type of event, the machines that receive it unchanged, in this order."""


ROUTES: dict[type[msgspec.Struct], Callable[[Any], list[Routed]]] = {
    task_events.LoadObserved: _load_observed,
    task_events.LeaseAsked: _lease_asked,
    voting_events.LeaseAnswered: _lease_answered,
    voting_events.DiskFoundOld: _disk_found_old,
    task_events.WaitingDeclared: lambda event: [(BOARD, waiting_skills.declaration_written(event))],
    task_events.SharesChanged: _shares_changed,
    task_events.OfferPosted: _offer_posted,
    task_events.PlacesClaimed: _places_claimed,
    RowsChanged: _rows_changed,
    partition_events.LeadershipStarted: _leadership_started,
    partition_events.LeadershipEnded: _leadership_ended,
    partition_events.RouteChanged: _route_changed,
    partition_events.Committed: _committed,
}


ROUTED = frozenset((*TAKERS, *ROUTES))
"""The types of events that are routed to some machine."""
PARTITION_NEWS = frozenset(
    (
        partition_events.LeadershipStarted,
        partition_events.LeadershipEnded,
        partition_events.RouteChanged,
        partition_events.Committed,
    )
)
"""The events through which the tasks machine learns of partitions."""


def route(event: msgspec.Struct) -> list[Routed]:
    """Return the inputs that one machine's event gives to other machines."""
    kind = type(event)
    if (takers := TAKERS.get(kind)) is not None:
        return [(name, event) for name in takers]
    translate = ROUTES.get(kind)
    return [] if translate is None else translate(event)


INTERNAL = frozenset(
    (
        AnsweredIndirectly,
        AwaitVector,
        BoardOpened,
        ContactLost,
        ContactResumed,
        ClocksJudged,
        ClocksWanted,
        DepartureLearned,
        DrainsKnown,
        JoinBegun,
        KeysChanged,
        LoadChanged,
        MembersRemembered,
        SlotsRecalled,
        SlotsWanted,
        SlotsReturned,
        WorkObserved,
        QuotesWanted,
        QuotesAsked,
        QuotesMade,
        QuotesOpened,
        RowsChanged,
        SpaceReported,
        PeersBlocked,
        PeersWithdrawn,
        TroubleNoted,
        DamageMet,
        TasksKept,
        task_events.LoadObserved,
        PeerBarred,
        PricesListed,
        PricesWanted,
        CapacityChanged,
        CompletionObserved,
        task_events.OfferPosted,
        task_events.WaitingDeclared,
        task_events.AgentsJudged,
        task_events.SharesChanged,
        task_events.ScoreCommitted,
        task_events.PlacesClaimed,
        task_events.LeaseAsked,
        voting_events.LeaseAnswered,
        voting_events.LotWanted,
        voting_events.LotDrawn,
        voting_events.ElectorateHeard,
        voting_events.ElectorateSettled,
    )
)
"""Events that are plumbing between machines and of no interest outside."""


COMMANDS: dict[type[msgspec.Struct], str] = {
    gossip_commands.Join: GOSSIP,
    gossip_commands.Advertise: GOSSIP,
    gossip_commands.SetLoad: GOSSIP,
    gossip_commands.Leave: GOSSIP,
    gossip_commands.LinkLost: GOSSIP,
    gossip_commands.Proclaim: GOSSIP,
    gossip_commands.ConfirmRevocation: GOSSIP,
    gossip_commands.ShowCredential: GOSSIP,
    gossip_commands.ShowKeys: GOSSIP,
    gossip_commands.OfferCredential: GOSSIP,
    gossip_commands.CompareViews: GOSSIP,
    invitation_commands.OpenInvitation: INVITATIONS,
    invitation_commands.Redeem: INVITATIONS,
    auction_commands.SetPrice: AUCTION,
    auction_commands.SetGroupPrices: AUCTION,
    blob_commands.KeepBlob: BLOBS,
    blob_commands.FetchBlob: BLOBS,
    blob_commands.HoldBlob: BLOBS,
    blob_commands.ReleaseBlob: BLOBS,
    blob_commands.RemoveBlob: BLOBS,
    blob_commands.UseBlob: BLOBS,
    blob_commands.BlobRotten: BLOBS,
    blob_commands.BlobOpened: BLOBS,
    blob_commands.ChunkRead: BLOBS,
    blob_commands.ChunkWritten: BLOBS,
    blob_commands.BlobClosed: BLOBS,
    blob_commands.SendCopyMessage: BLOBS,
    blob_commands.SecureBlob: BLOBS,
    blob_commands.AskAboutUploads: BLOBS,
    blob_commands.StopTakingCopies: BLOBS,
    blob_commands.BlobChecked: BLOBS,
    **dict.fromkeys(PARTITION_COMMANDS, PARTITIONS),
    task_commands.RetainRuns: TASKS,
    **dict.fromkeys(FEATURE_COMMANDS, TASKS),
    SendReload: RELOADS,
    TimeSkipped: CLOCK,
    SendEventSearch: EVENTS,
    **dict.fromkeys(BACKUP_COMMANDS, BACKUPS),
    board_commands.WriteBoard: BOARD,
    board_commands.CloseSegment: BOARD,
    board_commands.RowsWritten: BOARD,
    board_commands.RoomMeasured: BOARD,
    board_commands.CopyUsed: BOARD,
    AwaitVector: BOARD,
    CredentialRenewed: BOARD,
    voting_commands.AdoptElectorate: VOTING,
    voting_commands.ProposeElectorate: VOTING,
    voting_commands.OpenBallot: VOTING,
    voting_commands.CastAnswer: VOTING,
    voting_commands.ReportQueued: VOTING,
    voting_commands.EraseBallots: VOTING,
    voting_commands.FollowElectorate: LOG,
    voting_commands.PutInOrder: LOG,
    voting_commands.TakeBack: LOG,
    **{
        kind: TASKS
        for kind in vars(task_commands).values()
        if isinstance(kind, type)
        and issubclass(kind, msgspec.Struct)
        and kind.__module__ == task_commands.__name__
    },
}
"""The machine that handles each type of command from outside the core."""
