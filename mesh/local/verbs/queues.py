"""The requests with which takers get tasks from a queue, and report on them."""

from mesh.local.verbs.verb import ALWAYS, Sender, Verb

_REPORTED = "`task`, `queue`, `state` and `lease_ends`."

VERBS = (
    Verb(
        "work.declare",
        "Declare a queue, or change one.",
        arguments="queue takers lease_ms retries description input_schema output_schema",
        result="Its row of `work.queues`, and the partitions that are `missing` it so far. Refused "
        "as `SkillConflict` if an agent declares that name.",
        repeats=ALWAYS,
    ),
    Verb(
        "work.queues",
        "List the queues. A token sees those from which it may take.",
        result="Rows of `queue`, `description`, `takers`, `lease_seconds` and `retries`.",
        senders=Sender.TOKEN,
        writes=False,
        repeats=ALWAYS,
    ),
    Verb(
        "work.list",
        "List the first tasks of a queue that are ready, blocked and held.",
        arguments="queue limit",
        result="`counts`, the lists `ready`, `blocked` and `held`, and the partitions that are "
        "`missing`. Refused as `UnknownQueue`.",
        senders=Sender.TOKEN,
        writes=False,
        repeats=ALWAYS,
        is_large=True,
    ),
    Verb(
        "work.wait",
        "Wait until a queue has a ready task for a taker with these labels.",
        arguments="queue labels wait_ms",
        notes="`queue`, `labels`, and `wait_ms` of at most 20,000.",
        result="`ready`, which is false if the time ran out. Then it also has the partitions that "
        "are `missing`, if any did not answer.",
        senders=Sender.TOKEN,
        writes=False,
        repeats=ALWAYS,
        waits=True,
        can_withdraw=True,
    ),
    Verb(
        "work.take",
        "Take the next ready task of a queue.",
        arguments="queue key taker labels lease_ms",
        from_host="principal",
        notes="`queue`, the `taker`'s name, a random `key`, and optionally `labels` and "
        "`lease_ms`. While the task is held, the same name and key return it again.",
        result="The task with its `ticket`, or nil if none is ready.",
        senders=Sender.TOKEN,
        repeats=ALWAYS,
    ),
    Verb(
        "work.renew",
        "Renew the lease of a task that was taken.",
        arguments="ticket lease_ms progress",
        from_host="principal",
        result=f"{_REPORTED} Refused as `Cancelled`, `LeaseExpired`, `TicketVoid` or "
        "`UnknownTicket`, as are the three requests below.",
        senders=Sender.TOKEN,
        repeats=ALWAYS,
    ),
    Verb(
        "work.finish",
        "Give a task that was taken its result.",
        arguments="ticket value spent",
        from_host="principal is_restricted",
        notes="`ticket`, the result as `value`, and optionally the amounts that were `spent`.",
        result=f"{_REPORTED} After `InvalidOutput`, the task is still held.",
        senders=Sender.TOKEN,
        repeats=ALWAYS,
        has_values=True,
    ),
    Verb(
        "work.fail",
        "Fail the attempt at a task that was taken.",
        arguments="ticket error retry spent",
        from_host="principal",
        result=_REPORTED,
        senders=Sender.TOKEN,
        repeats=ALWAYS,
    ),
    Verb(
        "work.give_back",
        "Put a task back into its queue, without using a retry.",
        arguments="ticket spent",
        from_host="principal",
        notes="`ticket`, and optionally the amounts that were `spent`. Without a token, the ticket "
        "may also be `TASK.PARTITION.ATTEMPT.LOT`, from the answer to `why`.",
        result=_REPORTED,
        senders=Sender.TOKEN,
        repeats=ALWAYS,
    ),
)
