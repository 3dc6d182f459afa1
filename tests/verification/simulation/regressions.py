"""Seeds that run with every test, each with the kind of fault that it guards against.

Each is (scenario, seed). A seed means the same only as long as its scenario draws the same; the
tests of the protocols hold the rules themselves.
"""

from typing import Any

from simulations.clients.board import BoardLoad
from simulations.clients.tasks import Load

LOADS_THEN: dict[str, dict[str, Any]] = {
    "everything-at-once": {"load": Load(), "board": BoardLoad(writes=80)},
}
"""What a scenario asked of its mesh when its seeds failed, where that is not what it asks now."""
SEEDS_WITHOUT_PAGING: tuple[tuple[str, int], ...] = (
    # An evacuated peer restarts before gossip has noticed, and never gets replicas again.
    ("partitions-three", 6),
    # A lost replica and its successor at the same peer are counted as two copies.
    ("partitions-recovery", 100),
    # A peer wins slots, takes tasks and says nothing more: others' slots idle beside the line.
    ("byzantine-defaulter", 1),
    # A paused leader gives an attempt up, and finds its result in the queue.
    ("paused-peer", 20001),
    # A peer on an older copy of its disk gives the ids of old tasks to new ones.
    ("restored-backup", 0),
    # A peer is back on an older copy so soon, with the boot number that others know, that no dial
    # is refused, and nobody sees what it lost.
    ("restored-backup", 5000014),
    # A peer whose clock is an hour off takes everybody's credentials for forged.
    ("everything-at-once", 100),
    ("everything-at-once", 106),
    # A power cut takes a cancellation back that the caller was told of.
    ("everything-at-once", 50165),
    # A peer on an older copy of its disk is accused in an incarnation that it has forgotten.
    ("everything-at-once", 50277),
    # A leader that restarts knows no schema of a peer that is away, and takes a garbled result.
    ("everything-at-once", 100671),
    ("everything-at-once", 300142),
    # A delete removes what its writer never saw, and what that had removed is back.
    ("everything-at-once", 400071),
    # A peer that lost its last ops to a power cut uses their numbers again.
    ("everything-at-once", 0),
    # An elector that comes late never learns how earlier views ended, and takes part in none.
    ("everything-at-once", 620041),
    ("everything-at-once", 620266),
    ("everything-at-once", 620509),
    # Everybody has forgotten how a view ended.
    ("everything-at-once", 2000121),
    # A peer that is alone for seconds collects tombstones that the others still need.
    ("everything-at-once", 3000273),
    # An elector that lost its disk signs once more, and is one of the f.
    ("everything-at-once", 88011),
    # A drained peer holds a result for a leader that never comes back.
    ("disk-trouble", 107),
    # A leader dies between accepting a task and saying so; its deadline counts from the asking.
    ("clock-trouble", 60000),
    # The only disk with an op loses it, while others have what its writer wrote after it.
    ("board", 1011),
    # A ballot's opener that is no elector is woken for ever at its close.
    ("voting", 0),
    # A certificate carries the electors of today, and not those that settled it.
    ("voting-changes", 1),
    # An elector on a copy from before a change of electors answers a ballot again.
    ("voting-changes-restored", 63),
    # Peers ask for ever about a ballot that its restarted electors have forgotten.
    ("voting-changes", 21),
    # A liar makes something else of a mark that others add to.
    ("byzantine-forker", 42690),
    # Two items of a log under one number are read in another order here than there.
    ("byzantine-forker", 5100004),
    # Ops that name numbers still to come take each other's places in a ring.
    ("byzantine-eraser", 1200000),
    # Two suspects of different leaders end one worker, and the wrong one is taken for poison.
    ("everyday", 2),
    # An elector that was removed while it was away asks itself.
    ("byzantine-perjurer", 23),
    # A peer misses the one message that says who decides.
    ("byzantine-perjurer", 1014),
    # Electors that were cut off while others replaced them believe in themselves for ever.
    ("byzantine-perjurer", 8200037),
    # An agent falls sick while its peer writes to its disk that work for it begins.
    ("everyday", 12000001),
    # Two are left, and the clock of one is an hour ahead: entries that have not ended are dropped.
    ("everything-at-once", 13000016),
    # A leader that was stopped blames a worker for the result of its successor's attempt.
    ("exclusive", 0),
    # A child that a late result of its parent stops has an undo step that fails.
    ("unclaimed", 1004),
    # A child is stopped for an attempt, or for an end of its parent, that nobody was told of.
    # In 1011 the leader also restores its tasks while an unclaimed child runs its undo steps.
    ("unclaimed", 1011),
    ("nested-crashes", 1003),
    # A peer is still paused long after all other faults have ended.
    ("exclusive", 1012),
    # A cancelled workflow is suspended on a function that is running.
    ("workflows", 35),
    # A deposed leader has the unacknowledged result of a child that its successor cancels.
    ("runs", 5000),
    # The peer to which a leader is handing over has crashed, and refuses connections.
    ("runs", 61002),
    # A redrive takes effect after its refusal has said that the outcome is unknown.
    ("runs", 461663181),
    ("tree", 461663173),
    # A keyed child is stopped for its parent's undo steps, and its key is named again later.
    ("workflows", 461663170),
    # The clock of the next leader is behind, so an old step looks newer than the new attempt.
    ("unclaimed", 461663150),
    # The child of a handler that has returned is stopped for the undo steps of a workflow above.
    ("unclaimed", 461663181),
    ("unclaimed", 461663182),
    ("unclaimed", 819712107),
    # An attempt of a stopped keyed child reaches a paused peer after the key was named again.
    ("workflows", 440603687),
    # A leader crashes just after it has stopped a child for its parent's undo steps.
    ("tree", 440603700),
    # The undo steps of a stopped child are redriven while its parent still runs.
    ("tree", 416947597),
    # The fastest peer is half-open, and slower ones leave the last tasks to it.
    ("redrives", 170506850),
    # A new leader finds that a task and its children have all expired.
    ("tree", 170506860),
    # A leader fails before it tells that a keyed child was stopped, and the key is named again.
    ("tree", 523522005),
    # A peer that has just started sends a repeated call to the leader of another partition.
    ("exclusive", 504344699),
    # A repeated call that waits for a probe is acknowledged with its partition's copies.
    ("exclusive", 818882836),
    # The voter restarts while the learner is down, and calls the learner's local task unknown.
    ("pair", 603613142),
    # An attempt that ends stops another's wait for a new child under a key that it had once used.
    ("redrives", 456891680),
    # A call has ended on the fast path of a peer that is cut off, and is looked up at another.
    ("cut-off", 664118178),
    # A workflow ends within a millisecond of stopping a grandchild, and its end is not told yet.
    ("redrives", 882294099),
    # The answer to a keyed call is lost, and the call is withdrawn before it is sent again.
    ("runs", 358505505),
    # A new leader stops a child that an attempt at a paused worker had asked the former one for.
    ("unclaimed", 177630672),
    # A call on the fast path of a cut-off peer that holds no replica is looked up at another.
    ("cut-off", 664118175),
    # A replica is asked for its voters while the write that recovers it has not ended.
    ("partitions-recovery", 198936320),
    # The last peer takes over the vote with a new replica, and its lost learner stays listed.
    ("partitions-pair", 232173826),
    # A cancelled child gives its key up for a call whose attempt ends before it is accepted.
    ("cut-off", 236614420),
    # A peer is drained while two others are down, and the partition shrinks to a single replica.
    ("custody", 38464640),
    # A task is submitted while a drain leaves its partition with one voter, which commits it alone.
    ("custody", 38464677),
    # The history of a local task waits for the commits of a partition that has lost its majority.
    ("custody", 38464728),
    # A peer that has heard of its own revocation accepts a task, or retries one, and runs it.
    ("custody", 38464608),
    ("custody", 38464630),
    # A repeated submission is told of a workflow's old end while its redrive is under way.
    ("one-partition", 882900508),
    # A cut-off leader lets a workflow expire, and the next leader's clock is behind.
    ("one-partition", 882900575),
    # A paused leader holds undo steps to be due, and its successor takes the workflow's result.
    ("runs", 417735010),
    # A drain that would leave one peer waits for a lost peer until the operator removes it.
    ("partitions-growing", 758071219),
    ("partitions-growing", 758071240),
    ("partitions-growing", 758071325),
    ("partitions-recovery", 99170436),
    # An evacuated peer restarts and gets a learner again before it leaves for good.
    ("partitions-growing", 211123791),
    # A task is looked up that only the local store of a revoked peer has.
    ("custody", 8123413),
    # A task is in the local store of a peer that the asked peer has never met.
    ("custody", 38464590),
    ("custody", 38464622),
    # The same, and the keeper has been cut off from the others since it first started.
    ("custody", 38464601),
    ("custody", 38464705),
    ("custody", 38464727),
    # An attempt leaves its leader over a second after the deadline of its task, and runs.
    ("pair", 5012),
    # A peer stops in good order, and comes back at another address with an empty disk.
    ("custody-brief", 31001002),
    # A call on the fast path of a lone peer hangs until its timeout.
    ("single", 31000214),
    # A message is sent to a task that only the local store of a revoked peer has.
    ("custody", 9300118),
)
"""These failed while leaders kept all tasks in memory, so they run without the paging they draw."""
SEEDS: tuple[tuple[str, int], ...] = (
    # A reaction's dead letter is redriven, so its rows do not show that it had ended in time.
    ("upgrade", 422554),
    # A subscription's row of agents stays as long as it does, and is no busy key.
    ("topics", 135511711817),
    # Two hops of a chain in turn wait for a lost write, and become dead letters.
    ("chains-losses", 135511711810),
    # An awaited call names a peer, and is lost with that peer, so no repeat can be accepted.
    ("upgrade", 910002),
    # The answer to a step waits at the version barrier until after the next attempt has begun.
    ("upgrade", 910006),
    # A peer that has restarted without hearing of any partition adopts a local attempt again.
    ("cut-off-restarts", 0),
    # A liar's deposits arrive in different orders, and so the peers list them differently.
    ("byzantine-eraser", 539138131881),
    # The waiter's clock is ahead, and it takes a write that is on its way for a lost one.
    ("chains-losses", 532729197725),
    # After a loss, a chain's write becomes due without being new, and its task is in no chain.
    ("chains-losses", 532729197857),
    # A deposed leader sends an attempt that had waited behind another partition's commit.
    ("custody", 35200030),
    # A redrive resumes children, and its leader is deposed before it can say so.
    ("custody", 35400024),
    # A late result reaches a dead letter while its redrive waits for a leader.
    ("custody", 126027003),
    # An awaited call ends and is paged out and in, and its leader is deposed before the commit.
    ("one-partition", 131083028),
    # A recorded call is submitted again after its partition has shrunk to one voter, which is away.
    ("custody", 131109000),
    # A learner has its snapshot but not the entry that adds it, and then the voter is lost.
    ("partitions-pair", 135012170),
    # A repeated call with a short deadline names a peer that has been revoked.
    ("custody", 135029003),
    # A stopped child's key is used again, and a blackout comes before the acknowledgement.
    ("custody", 135009001),
    # A backup has a commit that its disk never synced, and the partition is recovered from it.
    ("partitions-pair", 138013516),
    # The only replica is to be wiped while a drained peer has yet to delete its removed ones.
    ("partitions-pair", 138066360),
    # A peer rejects an attempt and then crashes, while no other peer can run the task.
    ("workers-lost", 138197002),
    # A journal is put back to a time before its workflow moved into a partition.
    ("custody", 143001006),
    # A disk is to be wiped while it has the only copy of a revocation.
    ("actors", 146019001),
    # A peer is evacuated while it seems to be down, and offers replicas just before it leaves.
    ("partitions-pair", 148110737),
    # A turn that has released its key awaits a one-way call of the actor that waits for it.
    ("actors", 150300134),
    # A keeper is lost while a search waits for it, and is back before the leader's verdict.
    ("workflows", 918273661),
    # A peer with an older disk and a new address is never declared dead by one member.
    ("workflows", 918273762),
    # A leader commits the failure of a parent's attempt, and crashes before it reports that.
    ("cut-off", 918273761),
    # A former leader reads a result right after a pause, while its partition has no leader.
    ("topics", 150300159),
    # A former leader gets a result, and has not noticed that its successor has failed too.
    ("topics", 568271299374),
    # Leaderships are rebalanced in an idle mesh, which leaves no room for needless timers.
    ("sixteen-partitions", 1029000986649),
    # A leader's wait for a lost write ends in the middle of a long pause between two looks.
    ("reactions-losses", 959012434958),
    # A child that was not asked for in time is asked for while it runs its undo steps.
    ("unclaimed", 143806945952),
    # A slot is recalled for a leader whose urgent work ends before the slot falls free.
    ("mixed-durations", 446419899051),
    # A refusal stops a strict run in one branch, while another branch waits for a child.
    ("backlog", 6506203),
    # The same in a nested `ctx.gather`, which ends before its own branch has been cancelled.
    ("operators", 269603403952),
    # The first price list of the cheapest host is lost.
    ("prices", 269603403959),
    # Two leaders are left without a slot when a third one's urgent batch ends.
    ("tenants", 458602796640),
    # A new leader needs its first slot from holders that have sent tasks ahead.
    ("tenants", 44487651537),
    # A child's leader fails before it tells of the end, and the child is later deleted early.
    ("disk-space", 452684762233),
    # A reaction to a pheromone is retried by a leader that has just restarted, with its own clock.
    ("reactions", 69),
    # A delete uncovers an older concurrent put, which a write-back took for no change.
    ("reactions-orders", 33),
    # A dead letter and its successor come just before the audit, which must wait for their rows.
    ("reactions", 302100397070),
    # The handled version may survive only on a lost peer, which an operator has to revoke.
    ("reactions-losses", 443830735619),
    # A delete is collected while its leader waits for a write that a power cut has lost.
    ("reactions-losses", 443830735769),
    # A write is lost everywhere in a power cut, and returns with a backup.
    ("reactions-losses", 443830736312),
    # A clock is set back by an hour after a backoff has begun, and before its task is paged out.
    ("everything-at-once", 251677987822),
    # An attempt times out under a new leader, which has not seen it record its steps.
    ("fallbacks", 472346754248),
    # The best quote is too slow for its task's deadline.
    ("feedback", 472346754249),
    # The same in a retry, and a task is scored before it is in its partition.
    ("feedback", 472346754207),
    # A leader that has just restarted cannot write its shares of the records yet.
    ("feedback", 238622708077),
    # A large result reaches its leader over a fast line, and is replicated over slow ones.
    ("slow-lines", 238622708134),
    # A counter is deleted before a blackout, and raised before its leader may look at it again.
    ("reactions-losses", 455906137546),
    # A run goes on at a peer that lacks what its lost attempt wrote, and starts the next hop there.
    ("reactions-orders", 815160181877),
    # A run reads a stale copy and fails, and is superseded because its entry was lost.
    ("reactions-losses", 862685072150),
    # A large result is repeated every eight seconds while its commit crosses a slow line.
    ("slow-lines", 220105681995),
    # All members answer a new leader twice.
    ("hundred-peers", 220105681947),
    # A line drops an assignment and its repeat, so the task's only run is its second attempt.
    ("slow-lines", 617819928428),
    # The repeat of a lost assignment waits behind a large commit for longer than its timeout.
    ("slow-lines", 834109199734),
    # Several answers with the same large result wait for a leader's slow commits.
    ("slow-lines", 936508317503),
    # A run ends early while replicas move to a new peer, which then does not look idle.
    ("sixteen-partitions", 282842720),
    # After a lost write, the tasks of one key wait ten minutes each, one after another.
    ("reactions-losses", 711358073366),
)
"""These run exactly as `mesh sim sweep` draws them. Add new seeds here."""
BRIEF_SEEDS: tuple[tuple[str, int], ...] = (
    # An awaited exclusive call waits in the local store for a key whose holder was lost.
    ("exclusive", 888267345),
    # A plain handler waits long for the stand-in of a keyed child in another partition.
    ("unclaimed", 648440472),
    # A call on the fast path of a peer that is cut off is cancelled at another peer.
    ("everything-at-once", 1957526083),
    # A peer that was drained is started again, and is given an attempt.
    ("everything-at-once", 29944),
    # A leader that was stopped tells of an attempt that its successor has long replaced.
    ("everything-at-once", 1713755308),
    # An attempt that was given back before it began is sent again.
    ("everything-at-once", 1594444890),
    # A key is cancelled where nobody awaits it any more, and named anew at another peer.
    ("failover", 2596067065),
    # What waited to be counted is sent to a peer that was revoked meanwhile.
    ("revoked", 4229073862),
    # A slow fast-path call overtakes an assignment that waits for its commit, and holds it up.
    ("mixed-durations", 935677178),
    # A leader gives up its last slot, and a small tenant waits for its next lot a second later.
    ("tenants", 2),
    # The key of a cancelled child is used again before the archive has read that run.
    ("disk-space", 629537659),
    # A shared child outlives the erased run that started it, and is paged out afterwards.
    ("archive", 50000011),
)
"""Those that failed in the brief runs of fresh seeds."""
