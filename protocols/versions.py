"""The mesh version, which decides what peers may store and send.

A release reads every format up to `NEWEST_VERSION`, but writes only those of the *active* version.
That stays where it is while hosts are upgraded, and rises when an operator finalises the upgrade.
`docs/internals/upgrades.md` has the rules, and says how to add a format.
"""

from typing import Annotated

import msgspec

FIRST_VERSION = 7
"""The first version from which upgrades can roll. This never changes."""
OLDEST_VERSION = 7
"""The oldest version that this release can write."""
NEWEST_VERSION = 10
INTRODUCED: dict[str, int] = {
    "auction.invite-quotes": 9,
    "auction.reveal-quotes": 9,
    "tasks.reserve-for-quote": 9,
    "tasks.quote-reserved": 9,
    "protocols.quotes.Load": 9,
    "protocols.quotes.Quote": 9,
    "protocols.quotes.QuoteRequest": 9,
    "protocols.signals.QuoteTerms": 9,
    "protocols.signals.SkillAdvert:quote": 9,
    "protocols.tasks.bounds.Account:quoted": 9,
    "clock.noted": 10,
    "tasks.hosted": 10,
    "protocols.tasks.bounds.ScheduleState:jump": 10,
    "calls follow rollbacks": 10,
    "redrive by version": 10,
    "pauses.set-version": 10,
    "protocols.tasks.pause_table.CurrentVersion": 10,
    "protocols.tasks.pause_table.PauseTable:versions": 10,
    "blobs.drop-copy": 8,
    "blobs.held:upload": 9,
    "blobs.removed": 9,
    "backups from followers": 9,
    "events.search": 9,
    "events.found": 9,
    "blobs.take-copy:is_routine": 9,
    "board.generation-in-epoch": 9,
    "board.ask-digest": 10,
    "board.digest-shown": 10,
    "board.stopped": 10,
    "board.receipts": 9,
    "board.store": 9,
    "board.store-holds": 9,
    "board.write-begun": 9,
    "protocols.blackboard.store.Summary": 9,
    "protocols.blackboard.expiries.ExpiryState": 9,
    "protocols.blackboard.values.replica.Totals": 9,
    "board.resets": 9,
    "board.turns": 9,
    "protocols.blackboard.log.ops.OrderedOp": 9,
    "protocols.blackboard.log.ops.Turn": 9,
    "tokens for the blackboard": 9,
    "restricted workers": 10,
    "protocols.tasks.messages.StepsWanted:actors": 10,
    "protocols.tasks.messages.StepsWanted:token_budget": 10,
    "protocols.blackboard.values.resets.Reset": 9,
    "board.passed-vectors": 9,
    "voting.request-2": 10,
    "voting.queued": 10,
    "voting.vote:given": 10,
    "voting.cast:given": 10,
    "voting.renew-with-vector": 9,
    "voting.release-with-vector": 9,
    "voting.lease-answer:vector": 9,
    "protocols.voting.ledger.StateWithVectors": 9,
    "protocols.tasks.messages.Job:needs": 9,
    "protocols.tasks.messages.Job:inherits": 9,
    "protocols.tasks.messages.Outcome:seen": 9,
    "protocols.blackboard.change_feed.Cursor:began": 9,
    "protocols.blackboard.change_feed.Cursor:ends_ms": 9,
    "protocols.blackboard.change_feed.Cursor:key": 9,
    "protocols.blackboard.sync.catch_up.PassedReach": 9,
    "protocols.blackboard.values.receipts.Receipt": 9,
    "tasks.repeatable-begin": 9,
    "tasks.redrive:nonce": 8,
    "protocols.tasks.bounds.Account:redrive_nonce": 8,
    "step context changes": 9,
    "step callbacks": 10,
    "step context arrays": 10,
    "step stream checks": 10,
    "step graph tuples": 10,
    "step graph nodes": 10,
    "any ended child apart": 9,
    "protocols.tasks.rows.index.PagedOut:without_caller": 9,
    "children stopped in portions": 9,
    "protocols.tasks.records.WorkflowStatus:is_clearing": 9,
    "tasks.redriven:is_preparing": 9,
    "protocols.tasks.options.Envelope:mesh_version": 9,
    "protocols.tasks.messages.WorkflowProgress:mesh_version": 9,
    "protocols.tasks.messages.RunSummary:mesh_version": 9,
    "protocols.tasks.messages.WorkflowProgress:needed_version": 9,
    "protocols.tasks.messages.StepsWanted:worker_version": 9,
    "tasks.history:worker_version": 9,
    "protocols.tasks.options.Call:sensitive": 9,
    "protocols.tasks.options.Envelope:sensitive": 9,
    "protocols.tasks.messages.Job:sensitive": 9,
    "go_on state spans": 9,
    "tasks.pauses": 9,
    "tasks.pauses-stored": 9,
    "tasks.pause-table": 9,
    "pauses.read": 9,
    "pauses.change": 9,
    "pauses.await": 9,
    "protocols.tasks.handlers.backlog_counts.SkillCount:paused": 9,
    "protocols.tasks.pause_table.Pause": 9,
    "protocols.tasks.pause_table.PauseTable": 9,
    "protocols.tasks.messages.StepTold:is_paused": 9,
    "protocols.tasks.messages.StepTold:confidence": 9,
    "protocols.tasks.records.StepSnapshot:confidence": 9,
    "tasks.priority": 9,
    "tasks.run-answer:priority": 9,
    "protocols.tasks.bounds.Account:priority_changes": 9,
    "protocols.tasks.bounds.Account:priority_before": 9,
    "protocols.tasks.options.Envelope:queue_age_ms": 9,
    "protocols.tasks.options.Envelope:stated": 9,
    "protocols.tasks.options.StatedOptions": 9,
    "one order of service": 9,
    "protocols.tasks.options.Call:states_priority": 9,
    "protocols.tasks.messages.Job:priority": 9,
    "protocols.tasks.messages.Job:share": 9,
    "auction.invite:priority": 9,
    "auction.invite:urgent": 9,
    "auction.renew:priority": 9,
    "auction.recall:priority": 9,
    "auction.recall:is_turn": 9,
    "partitions.replica-faulty": 9,
    "partitions.verdict": 9,
    "partitions.independent-checksum": 9,
    "protocols.partitions.storage.layout.StandingRecord": 9,
    "mailbox.close": 9,
    "actors.items": 9,
    "protocols.tasks.actors.administration.ItemPage": 9,
    "protocols.tasks.messages.PartialAnswer": 9,
    "protocols.tasks.messages.WorkflowReport:partial": 9,
    "protocols.tasks.messages.Outage": 10,
    "protocols.tasks.messages.TaskEnd:warnings": 10,
    "tasks.steps:warn": 10,
    "protocols.tasks.messages.WorkflowReport:outage": 10,
    "protocols.tasks.records.OutageWait": 10,
    "protocols.tasks.records.Redriven:is_open": 10,
    "protocols.tasks.records.WorkflowStatus:outage": 10,
    "protocols.tasks.bounds.TurnState:partial": 9,
    "reactions": 9,
    "reactions.list": 9,
    "reactions.remove": 9,
    "late reads of reactions": 10,
    "protocols.tasks.reactions.key_state.KeyState:has_yielded": 10,
    "protocols.tasks.reactions.key_state.KeyState:written_turn": 10,
    "protocols.tasks.reactions.key_state.KeyState:seen": 10,
    "protocols.tasks.reactions.key_state.KeyState:is_rewritten": 10,
    "protocols.tasks.reactions.key_state.KeyState:is_missed": 10,
    "protocols.tasks.reactions.key_state.KeyState:own_states": 10,
    "protocols.tasks.reactions.key_state.KeyState:is_unfinished": 10,
    "protocols.tasks.bounds.ReactionTerms:decimals": 10,
    "protocols.tasks.bounds.ReactionTerms:beside": 10,
    "protocols.tasks.reactions.effects._Operation": 9,
    "protocols.tasks.reactions.effects._Summary": 9,
    "board.write-backs": 10,
    "board.step-marks": 10,
    "protocols.blackboard.log.ops.Ancestry": 10,
    "protocols.blackboard.log.ops.WriteBackOp": 10,
    "protocols.tasks.causes.Cause:seen": 10,
    "protocols.tasks.causes.Cause:own_entry": 10,
    "protocols.tasks.causes.Cause:origin": 10,
    "protocols.tasks.causes.Origin": 10,
    "protocols.tasks.causes.Post": 10,
    "protocols.tasks.causes.Cause:heard": 10,
    "protocols.tasks.causes.Place": 10,
    "protocols.quotes.QuoteRequest:owner": 10,
    "protocols.tasks.options.VoterTerms": 10,
    "protocols.tasks.options.TaskSpec:voter": 10,
    "protocols.tasks.bounds.Budget:asks_for_calls": 10,
    "protocols.tasks.bounds.ChainTerms:priority": 10,
    "protocols.tasks.bounds.Tab:voted": 10,
    "protocols.tasks.bounds.Account:voted": 10,
    "protocols.tasks.bounds.Report:voted": 10,
    "protocols.tasks.records.StepSnapshot:heard": 10,
    "protocols.tasks.messages.StepTold:heard": 10,
    "tasks.message:heard": 10,
    "voting.question:origin": 10,
    "voting.question:origin_signature": 10,
    "mesh.topic_format.SeenEntry": 10,
    "protocols.tasks.options.Call:own_entry": 10,
    "protocols.tasks.options.Call:is_version_implied": 10,
    "protocols.tasks.options.StatedOptions:function": 10,
    "protocols.board_view.Extent": 9,
    "protocols.tasks.reactions.key_state.KeyState": 9,
    "protocols.tasks.reactions.share.ReactionProgress": 9,
    "protocols.tasks.reactions.requests.ShareView": 9,
    "protocols.tasks.reactions.requests.ShareList": 9,
    "protocols.tasks.reactions.share.ShareHistory": 10,
    "protocols.tasks.reactions.requests.ShareView:history": 10,
    "protocols.tasks.reactions.requests.FailedEntry": 10,
    "protocols.tasks.reactions.requests.FailedPage": 10,
    "protocols.tasks.reactions.start.Start": 10,
    "tasks.chains-wanted": 10,
    "tasks.chains-told": 10,
    "tasks.chain-stirred": 10,
    "chains.post": 10,
    "chains.tasks": 10,
    "chains.forget": 10,
    "chains.writes": 10,
    "protocols.tasks.chain_messages.ChainHead": 10,
    "protocols.tasks.chain_messages.ChainFailure": 10,
    "protocols.tasks.chain_messages.ChainPending": 10,
    "protocols.tasks.chain_messages.ChainLists": 10,
    "protocols.tasks.chain_messages.ChainMark": 10,
    "protocols.tasks.chain_messages.ChainQuery": 10,
    "protocols.tasks.chain_messages.ChainReading": 10,
    "protocols.tasks.chain_messages.Posted": 10,
    "protocols.tasks.chain_messages.ChainTasks": 10,
    "protocols.tasks.rows.chain_rows.Tally": 10,
    "protocols.tasks.messages.Outcome:writes": 10,
    "protocols.tasks.messages.Outcome:more_written": 10,
    "protocols.tasks.messages.StepsWanted:writes": 10,
    "protocols.tasks.reactions.key_state.KeyState:merged": 10,
    "protocols.tasks.reactions.key_state.KeyState:carried": 10,
    "protocols.tasks.reactions.key_state.KeyState:counted": 10,
    "reactions.retry": 10,
    "reactions.await": 10,
    "reactions.due": 10,
    "protocols.tasks.reactions.requests.DueList": 10,
    "limits by concurrency or value": 9,
    "priorities between leaders at a rate limit": 9,
    "protocols.tasks.limits.rates._Claimed": 9,
    "tasks.permits-wanted": 9,
    "protocols.tasks.bounds.Account:permit": 9,
    "protocols.tasks.bounds.Permit": 9,
    "protocols.tasks.limits.permit_ledger.Entry": 9,
    "protocols.tasks.limits.permit_ledger.Ledger": 9,
    "protocols.tasks.records.WorkflowStatus:mailbox_closed_at": 9,
    "protocols.tasks.rows.index.PagedOut:mailbox": 9,
    "protocols.tasks.state.mailbox.Summary": 9,
    "tasks.details:is_for_unread": 9,
    "protocols.tasks.bounds.Budget:is_undoing": 9,
    "protocols.tasks.bounds.Account:undo_spent": 9,
    "protocols.tasks.awards.Award": 9,
    "protocols.tasks.awards.ScoredBid": 9,
    "protocols.tasks.records.AttemptSnapshot:award": 9,
    "tasks.attempts:award": 9,
    "protocols.tasks.options.Envelope:bid_limits": 9,
    "auction.ask-prices": 9,
    "auction.price-list": 9,
    "auction.invite:band": 9,
    "auction.invite:sellers": 9,
    "auction.reveal:seller": 9,
    "protocols.signals.Seller": 9,
    "index of a LangGraph store": 9,
    "growing slots": 9,
    "tasks.move-jobs": 9,
    "tasks.job-moved": 9,
    "protocols.tasks.messages.MovingJob": 9,
    "causes": 9,
    "protocols.blackboard.log.ops.CausedOp": 9,
    "protocols.tasks.causes.Cause": 9,
    "protocols.tasks.options.Envelope:cause": 9,
    "protocols.tasks.messages.Job:cause": 9,
    "protocols.tasks.messages.Outcome:written": 9,
    "protocols.tasks.bounds.Account:written": 9,
    "protocols.tasks.bounds.Bounds:chain_fault": 9,
    "protocols.tasks.topics.log.Event:cause": 9,
    "protocols.tasks.topics.requests.SubscriptionView:warning": 9,
    "topics.publish:cause": 9,
    "protocols.tasks.messages.Annotation": 9,
    "protocols.tasks.messages.AnnotationDetail": 9,
    "protocols.tasks.messages.Noted:annotation": 9,
    "protocols.tasks.messages.StepDetail:annotation": 9,
    "protocols.tasks.records.StoredAnnotation": 9,
    "protocols.tasks.records.StepSnapshot:annotation": 9,
    "forks.groups": 9,
    "protocols.tasks.records.WorkflowStatus:fork_group": 9,
    "protocols.tasks.lifecycle.fork_groups.Member": 9,
}
"""The version that introduced each format after `FIRST_VERSION`.

A message or record is named by its tag, a field as ``TAG:FIELD``, and a migration of an SQLite file
as the file's kind and number, such as ``journal 3``. Other formats, such as rows, take any name.
"""

VersionField = Annotated[int, msgspec.Meta(ge=0, le=2**31)]
RELEASE_LIMIT = 64


class Software(msgspec.Struct, frozen=True, array_like=True):
    """What a peer runs, as its member record shows it.

    Attributes:
        release: The version of the installed package.
        agents: A digest of the code that its agents were loaded from; empty if it has none.
        oldest, newest: The mesh versions that its release supports.
        active: The mesh version on its disk. A release that lacks it does not start there.
    """

    release: Annotated[str, msgspec.Meta(max_length=RELEASE_LIMIT)] = ""
    agents: Annotated[bytes, msgspec.Meta(max_length=16)] = b""
    oldest: VersionField = OLDEST_VERSION
    newest: VersionField = NEWEST_VERSION
    active: VersionField = NEWEST_VERSION

    def supports(self, version: int) -> bool:
        """Return whether this peer's release can work in a mesh of that version."""
        return self.oldest <= version <= self.newest

    def works_with(self, other: "Software") -> bool:
        """Return whether both peers support the higher one of their active versions."""
        version = max(self.active, other.active)
        return self.supports(version) and other.supports(version)


class ActiveVersion:
    """One peer's active version. Whatever writes a new format asks this first."""

    def __init__(self, number: int) -> None:
        self.number = number

    def allows(self, name: str) -> bool:
        """Return whether a format of `INTRODUCED` may be written and sent."""
        return INTRODUCED[name] <= self.number

    def forbids(self, name: object) -> bool:
        """Return whether this is the name of a format that is too new. It may be any name."""
        return isinstance(name, str) and name in INTRODUCED and not self.allows(name)
