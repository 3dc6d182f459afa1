"""The quorum functions against the definition, for every configuration of four replicas."""

from itertools import combinations, product

from protocols.raft.configuration import Configuration
from protocols.raft.quorum import blocks_quorum, is_quorum, quorum_value

REPLICAS = (b"a", b"b", b"c", b"d")
SUBSETS = [each for size in range(5) for each in combinations(REPLICAS, size)]
CONFIGURATIONS = [
    Configuration(voters, tuple(each for each in REPLICAS if each not in voters), outgoing)
    for voters, outgoing in product(SUBSETS[1:], SUBSETS)
]


def quorums(configuration):
    halves = [half for half in (configuration.voters, configuration.outgoing) if half]
    return [
        set(subset)
        for subset in SUBSETS
        if all(2 * len({*subset} & {*half}) > len(half) for half in halves)
    ]


def test_a_quorum_is_a_majority_of_each_half():
    for configuration in CONFIGURATIONS:
        found = [set(subset) for subset in SUBSETS if is_quorum(configuration, subset)]
        assert found == quorums(configuration)


def test_replicas_block_a_quorum_if_every_quorum_has_one_of_them():
    for configuration in CONFIGURATIONS:
        every = quorums(configuration)
        for subset in SUBSETS:
            assert blocks_quorum(configuration, subset) == all(each & {*subset} for each in every)


def test_the_quorum_value_is_the_best_that_all_of_some_quorum_have_reached():
    for configuration in CONFIGURATIONS:
        every = quorums(configuration)
        for numbers in product(range(3), repeat=len(REPLICAS)):
            values = {each: n for each, n in zip(REPLICAS, numbers, strict=True) if n}
            best = max(min(values.get(each, 0) for each in quorum) for quorum in every)
            assert quorum_value(configuration, values) == best


def test_the_quorums_of_successive_configurations_intersect():
    for old, new in product(map(Configuration.of, SUBSETS[1:]), repeat=2):
        step = old.towards(new)
        assert step.leave_joint() == new
        for first, second in ((old, step), (step, new)):
            assert all(one & other for one, other in product(quorums(first), quorums(second)))


def test_the_empty_configuration_has_no_quorum():
    assert not is_quorum(Configuration(), REPLICAS)
