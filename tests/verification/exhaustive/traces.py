"""Finds a real run for something that the search has seen in a group, and tells it in words."""

from collections import defaultdict, deque
from itertools import islice

from protocols.raft import messages
from protocols.raft.replica import Role
from tests.verification.exhaustive.facts import describe_log
from tests.verification.exhaustive.host import Action, Packet, step
from tests.verification.exhaustive.search import Search
from tests.verification.exhaustive.space import each_bit

ATTEMPTS = 10
"""How many sets of inputs are tried for one group."""
STATES_LIMIT = 10_000
"""How many single states are visited with one set of inputs."""


def find_run(space, group, goal):
    """Return the inputs of a run that produces the bits of `goal`, or None if none is found.

    The run follows the group's route. Kinds of input that the goal does not need are dropped
    first, and the result is a shortest run with the remaining ones.
    """
    route = group.route()
    kinds = defaultdict(int)
    for bit in each_bit(group.history):
        if isinstance(item := space.item(bit), (Packet, Action)):
            kinds[_kind(item)] |= bit
    actions = sum(bits for kind, bits in kinds.items() if isinstance(kind, Action))
    choices, tried = deque([sum(kinds.values())]), set()
    while choices and len(tried) < ATTEMPTS:
        choice = choices.popleft()
        if not _reach(space, route, goal, choice):
            continue
        needed = _reduce(space, route, goal, choice, list(kinds.values()))
        if needed in tried:
            continue
        tried.add(needed)
        # A group can do without a crash, a timeout or a response that a real run needs.
        links = {_link(kind) for kind, bits in kinds.items() if bits & needed}
        related = sum(bits for kind, bits in kinds.items() if _link(kind) in links)
        for allowed in (needed, needed | actions, needed | actions | related):
            for _, history, run in islice(single_states(space, allowed, goal, route), STATES_LIMIT):
                if history & goal == goal:
                    return _unwind(space, run)
        # No run has all these messages, so try to do without one kind of them.
        choices += [choice & ~bits for bits in kinds.values() if bits & needed & ~actions]
    return None


def _reach(space, route, goal, allowed):
    """Return the history of a group that has the goal, using only these inputs, or 0."""
    histories = (group.history for group in Search(space, allowed, route))
    return next((history for history in histories if history & goal == goal), 0)


def _kind(item):
    if isinstance(item, Action):
        return item
    message = item.message
    flags = [getattr(message, name, None) for name in ("pre_vote", "granted")]
    return item.sender, item.receiver, message.term, type(message), *flags


def _link(kind):
    return kind if isinstance(kind, Action) else kind[:3]


def _reduce(space, route, goal, allowed, kinds):
    """Drop as many of these kinds of input from `allowed` as the goal can do without."""
    if not (dropped := allowed & sum(kinds)):
        return allowed
    if history := _reach(space, route, goal, allowed & ~dropped):
        return allowed & ~dropped & history
    if len(kinds) == 1:
        return allowed
    middle = len(kinds) // 2
    allowed = _reduce(space, route, goal, allowed, kinds[middle:])
    return _reduce(space, route, goal, allowed, kinds[:middle])


def single_states(space, allowed=-1, watched=-1, route=None):
    """Yield real states breadth first, each as its hosts, its history and the run to it.

    A history keeps only the bits in `allowed` and `watched`. A state is skipped if the same
    hosts were met with a larger history, because that can do whatever this one can.
    """
    hosts, history = space.start
    kept = allowed | watched
    queue, histories = deque([(hosts, history & kept, None)]), defaultdict(list)
    while queue:
        hosts, history, run = state = queue.popleft()
        yield state
        for peer, host in enumerate(hosts):
            inputs = history & allowed & space.inputs[space.hosts[host].id]
            for (after, produced, is_milestone), causes in space.edges(host, inputs).items():
                if not (causes := causes & inputs):
                    continue
                moved = (*hosts[:peer], after, *hosts[peer + 1 :])
                is_confined = is_milestone and route is not None
                if is_confined and tuple(space.durable_of[each] for each in moved) not in route:
                    continue
                larger, known = history | (produced & kept), histories[moved]
                if all(larger & ~each for each in known):
                    known.append(larger)
                    queue.append((moved, larger, (run, causes & -causes)))


def _unwind(space, run):
    causes = []
    while run is not None:
        run, bit = run
        causes.append(space.item(bit))
    return causes[::-1]


def tell(space, causes):
    """Replay a run on the replicas, and return a line for each host at the start and each step."""
    hosts = {space.hosts[number].id: space.hosts[number] for number in space.start[0]}
    lines = [f"At first {_name(host.id)} {_describe_host(host)}." for host in hosts.values()]
    for number, cause in enumerate(causes, 1):
        before = hosts.pop(cause.receiver)
        after, _ = step(space.bounds, before, cause)
        hosts[after.id] = after
        line = f"{number:2}. {_name(before.id)} {_describe_cause(cause)}."
        if _describe_host(after) != _describe_host(before):
            line += f" Now {_name(after.id)} {_describe_host(after)}."
        lines.append(line)
    return lines


def _name(replica):
    return replica.decode()


def _describe_host(host):
    state = host.latest.hard_state
    parts = [f"is a {host.role.value} in term {state.term}"]
    if state.vote is not None and host.role is Role.FOLLOWER:
        parts.append(f"has voted for {_name(state.vote)}")
    parts.append(f"holds {describe_log(host.latest.log)}")
    parts.append(f"has committed up to {host.commit_index}")
    return ", ".join(parts) + (" (not synced)" if host.writes else "")


def _describe_cause(cause):
    if isinstance(cause, Action):
        return cause.act.value
    term = cause.message.term
    return f"receives from {_name(cause.sender)} {_describe_message(cause.message)} (term {term})"


def _describe_message(message):
    match message:
        case messages.VoteRequest():
            return f"a request for a {'pre-vote' if message.pre_vote else 'vote'}"
        case messages.VoteResponse():
            vote = "pre-vote" if message.pre_vote else "vote"
            return f"a {vote}" if message.granted else f"the refusal of a {vote}"
        case messages.Append():
            return f"the entries {describe_log(message.entries)} after {message.previous_index}"
        case messages.AppendAccepted():
            return f"an acknowledgement up to {message.index}"
        case messages.AppendRejected():
            return f"a rejection of the entries after {message.index}"
        case messages.Heartbeat():
            return "a heartbeat"
        case messages.HeartbeatResponse():
            return "a heartbeat response"
        case messages.TimeoutNow():
            return "a request to campaign"
    return f"a snapshot up to {message.snapshot.index}"
