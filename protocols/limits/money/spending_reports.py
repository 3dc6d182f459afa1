"""Reports the spending of voters and posted chains to the run that pays for them.

A report has running totals, and is repeated until it is acknowledged. Its sender stays in memory
until then, and its account says what is still owed, so a restart or a failover loses nothing. The
payer's partition commits the last totals of each sender together with the charge, and so counts a
repetition once. While the payer is running, a report waits briefly to share its next commit.

A voter is a task at its own peer, and reports to the task that holds the vote. A run in a posted
chain reports to the innermost run whose budget it shares, if there is one.

A voter's report leaves with its answer, in a message of its own, because a ballot's messages are
signed evidence and go to the electors. While the asking task runs, its leader holds the report for
up to 250 ms. It then usually shares the commit that records the decision. The receiver also books
what voters report, so a vote replicates no voter.
"""

from hashlib import blake2b
from operator import sub

from mesh.definitions.extra_costs import NO_EXTRAS, Extras, with_counts
from protocols.limits.messages import SpendingAck, SpendingReport
from protocols.limits.money.ledger import Ledger
from protocols.machine import MILLISECOND_NS, SECOND_NS, Now
from protocols.tasks.bounds import NOTHING, Amounts, minus, plus
from protocols.tasks.context import LeaderContext
from protocols.tasks.expiry.values import ExpiringValues
from protocols.tasks.messages import ANY_PARTITION
from protocols.tasks.parameters import NEVER, REQUESTS_LIMIT
from protocols.tasks.parts import Part, WorkLists
from protocols.tasks.placement.gate import Gate
from protocols.tasks.routing.resender import Pace, Request, Resender
from protocols.tasks.rows.chain_rows import VOTERS, detail_key
from protocols.tasks.rows.tables import decoded
from protocols.tasks.state.bills import bills_of, owes_report, payer_of, totals_of
from protocols.tasks.state.contributions import cost_in
from protocols.tasks.state.task import FINISHED, LEFT, WAITING, Task
from protocols.wire import encode

PACE = Pace(500 * MILLISECOND_NS, 4 * SECOND_NS)
HELD_NS = 250 * MILLISECOND_NS
"""How long a report waits for a commit that it can share."""
RECEIPT_LEAST_NS = 3600 * SECOND_NS
"""A sender's last totals are kept as long as runs are, but at least for this long. Those of a
voter in a posted chain go with that chain instead, unless they have tokens or dollars."""

Totals = tuple[Amounts, Amounts]
NO_TOTALS: Totals = (NOTHING, NOTHING)


class _Owed(Request):
    """A task whose totals have not been acknowledged."""

    def __init__(self, task: Task) -> None:
        super().__init__(ANY_PARTITION, PACE)
        self.task = task


class SpendingReports(Part):
    """Sends a leader's spending reports to paying runs, and charges the reports it receives."""

    def __init__(
        self, context: LeaderContext, gate: Gate, ledger: Ledger, expiring: ExpiringValues
    ) -> None:
        self._runs_age = context.runs_age
        self._leaders = context.leaders
        self._store = context.store
        self._partitions = context.partitions
        self._outbox = context.outbox
        self._gate = gate
        self._ledger = ledger
        self._expiring = expiring
        self._resender: Resender[_Owed] = Resender(context.leaders, context.outbox)
        self._owed: dict[str, _Owed] = {}
        self._held: dict[int, tuple[int, list[tuple[bytes, SpendingReport]]]] = {}
        """By partition, when its reports are due, and those reports with their senders."""

    @property
    def _receipt_ns(self) -> int:
        return max(RECEIPT_LEAST_NS, self._runs_age.ns)

    def work_lists(self) -> WorkLists:
        """Return the reports to send, to repeat and to enter."""
        return self._ledger.owing, self._resender.times, self._held

    def deadline(self) -> int:
        """Return when a spending report is next due to be sent, repeated or charged."""
        held = min([due for due, _ in self._held.values()], default=NEVER)
        return 0 if self._ledger.owing else min(held, self._resender.due)

    # The sender.

    def leaders_changed(self, peer: bytes, partition: int, now: Now) -> None:
        """Repeat the reports whose partition has another leader."""
        self._resender.leaders_changed(now.monotonic_ns, partition)

    def send(self, now: Now) -> None:
        """Send the due reports of what voters and chains have spent to the runs that pay.

        Each report leaves once its totals are stored.
        """
        for task in self._ledger.owing:
            if _is_due(task):
                owed = self._owed.setdefault(_name_of(task), _Owed(task))
                owed.task = task
                self._resender.schedule(owed)
        self._ledger.owing.clear()
        for owed in self._resender.due_requests(now.monotonic_ns):
            task = owed.task
            if not _is_due(task):
                self._resender.finish(self._owed.pop(_name_of(task)))
                continue
            if owed.partition == ANY_PARTITION and self._leaders.count:
                owed.partition = self._leaders.partition_of(payer_of(task))
            if leader := self._resender.try_leader(owed, now.monotonic_ns):
                extras = task.account.extras
                report = SpendingReport(
                    owed.partition, _name_of(task), payer_of(task), totals_of(task),
                    task.account.reported or NO_TOTALS,
                    bills_of(task) if task.bounds.asker else None,
                    extras and (extras.run, extras.reported),
                )  # fmt: skip
                self._outbox.send_about(task, leader, report)

    def acknowledged(self, link: bytes, message: SpendingAck, now: Now) -> None:
        """Handle the answer to a spending report: stop repeating the report, or redirect it."""
        owed = self._owed.get(message.spender)
        if owed is None or link != owed.leader or owed.task.state == LEFT:
            return
        if message.totals is None:
            owed.partition = message.partition
            self._resender.hurry(owed)
            return
        extras = owed.task.account.extras
        if message.totals == totals_of(owed.task) and message.extras == (extras and extras.run):
            self._resender.finish(self._owed.pop(message.spender))
            if self._store.tasks.get(owed.task.id) is owed.task:
                extras = extras and extras._replace(reported=extras.run)
                self._gate.note(owed.task, reported=message.totals, extras=extras)
                self._gate.write()

    # The payer's leader.

    def received(self, link: bytes, report: SpendingReport, now: Now) -> None:
        """Queue a spending report for `enter`. The sender repeats one that gets no answer."""
        number = report.partition
        if (led := self._partitions.by_number.get(number)) is None:
            return
        if (forward := led.forward(report.payer)) is not None:
            self._outbox.send(link, SpendingAck(forward.partition, report.spender, None))
            return
        due, held = self._held.get(number, (now.monotonic_ns + HELD_NS, []))
        held.append((link, report))
        payer = self._store.tasks.get(report.payer)
        will_commit = payer is not None and payer.current is not None and payer.partition == number
        self._held[number] = due if will_commit and len(held) < REQUESTS_LIMIT else 0, held

    def enter(self, now: Now) -> None:
        """Charge the paying runs with the spending that voters and chains have reported.

        A report is charged once it is due, or when its partition commits in this step anyway.
        """
        changed = {*self._outbox.changed.values(), *self._outbox.stepped.values()}
        for number, (due, held) in tuple(self._held.items()):
            if number in changed or due <= now.monotonic_ns:
                del self._held[number]
                if number in self._partitions.by_number and not self._outbox.is_full_for(number):
                    for link, report in held:
                        self._enter(link, report, now)
                    self._gate.write()

    def _enter(self, link: bytes, report: SpendingReport, now: Now) -> None:
        number, name = report.partition, f"spent by {report.spender}"
        if not self._partitions.page_in_ancestors(report.payer, number, now, can_wait=True):
            return
        stored, row = self._expiring.get(number, name), self._row_in_chain(report)
        is_remembered = stored is not None
        if row and not is_remembered:
            stored = self._partitions.by_number[number].rows.get(row)
        before = _larger(decoded(stored, Totals, NO_TOTALS), report.known)
        if (after := _larger(before, report.totals)) != before:
            if row and cost_in(after[0]) == NOTHING and not is_remembered:
                self._partitions.change(number).rows.changes[row] = encode(after)
            else:
                self._expiring.put(number, name, encode(after), self._receipt_ns, now)
            counted, unbilled = map(minus, after, before)
            spent = tuple(map(sub, counted, unbilled))
            if report.bills is not None:
                self._partitions.change(number).bills.add(report.bills, spent)
            if (payer := self._store.tasks.get(report.payer)) is not None:
                self._ledger.enter_report(payer, spent, unbilled, report.bills is not None)
                if report.bills is not None:
                    self._gate.note(payer, polled=plus(payer.account.polled, spent))
        if report.extras is not None:
            self._enter_extras(report, *report.extras, now)
        ack = SpendingAck(number, report.spender, report.totals, report.extras and report.extras[0])
        self._outbox.send_for(number, link, ack)

    def _enter_extras(
        self, report: SpendingReport, totals: Extras, known: Extras, now: Now
    ) -> None:
        """Enter a sender's new extras, whose cost its other totals have included."""
        number, name = report.partition, f"extras of {report.spender}"
        stored = decoded(self._expiring.get(number, name), Extras, NO_EXTRAS)
        before = stored.plus(known.since(stored))
        if (more := totals.since(before)) == NO_EXTRAS:
            return
        self._expiring.put(number, name, encode(before.plus(more)), self._receipt_ns, now)
        if report.bills is not None:
            self._partitions.change(number).bills.add(report.bills, NOTHING, more.unpriced)
        if (payer := self._store.tasks.get(report.payer)) is not None:
            self._ledger.add_reported_extras(payer, more, report.bills is not None)
            if report.bills is not None:
                has = payer.account.extra
                polled = with_counts(has.polled, more.unpriced)
                self._gate.note(payer, extras=has._replace(polled=polled))

    def _row_in_chain(self, report: SpendingReport) -> bytes:
        """Return the key for a voter's totals among the rows of its chain, if it has one."""
        if report.bills is None or not report.bills.chains:
            return b""
        chain = report.bills.chains[0]
        if self._partitions.by_number[report.partition].chains.get(chain) is None:
            return b""
        name = blake2b(report.spender.encode(), digest_size=12).hexdigest()
        return detail_key(chain, VOTERS + name.encode())


def _is_due(task: Task) -> bool:
    """Return whether to report now. Calls and seconds can wait while an attempt is running."""
    if task.state == LEFT or not owes_report(task):
        return False
    known = (task.account.reported or NO_TOTALS)[0]
    return task.state in (WAITING, *FINISHED) or cost_in(known) != cost_in(totals_of(task)[0])


def _larger(one: Totals, other: Totals) -> Totals:
    return tuple(map(max, one[0], other[0])), tuple(map(max, one[1], other[1]))


def _name_of(task: Task) -> str:
    return f"{task.id}/{task.accepted_wall}"
