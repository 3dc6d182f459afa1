"""Independent votes, checked in every world of four and of seven electors."""

import random
from itertools import combinations, combinations_with_replacement, product

import pytest

from protocols import sources
from protocols.quorum import tolerated
from protocols.voting.answers import Answered, SignedAnswer, is_choice, with_sources
from protocols.voting.counting.parties import countable, deciders, tally_for
from protocols.voting.requests import Request2, Request3
from protocols.voting.rules import number_choice, number_of

YES, NO, ABSTAINS, SILENT = b"y" * 32, b"n" * 32, b"", None
ELECTORS = [bytes([n]) * 32 for n in range(31)]
TOKENS = [sources.of_token(name, is_restricted=True) for name in ("a", "b")]
RULES = ("majority", "unanimous", "supermajority:2/3", "supermajority:2/3:vetoes")
SIZES = [4, pytest.param(7, marks=pytest.mark.slow)]
FIELDS = (1, ELECTORS[0], 1, "s", "1", bytes(32))


def request(rule="majority", is_independent=True):
    folding = "number-2" if rule == "median" else "exact"
    return Request3(*FIELDS, rule, folding, b"", 0, 1, 1, 0, 0, is_independent)


def answers_of(said):
    return tuple(
        Answered(at, (SignedAnswer(with_sources(choice, named), -1, bytes(64)),))
        for at, (choice, named) in enumerate(said)
        if choice is not SILENT
    )


def counted(rule, said):
    return tally_for(request(rule), ELECTORS, len(said), answers_of(said))


def worlds(n, choices):
    """Each voter says anything, and has relied on any of the f liars. Their order is immaterial."""
    liars = TOKENS[: tolerated(n)]
    relied = [each for size in range(len(liars) + 1) for each in combinations(liars, size)]
    return combinations_with_replacement([*product(choices, relied), (SILENT, ())], n)


@pytest.mark.parametrize("n", SIZES)
def test_no_f_parties_get_a_wrong_choice_certified(n):
    certified = 0
    for said in worlds(n, (YES, NO, ABSTAINS)):
        for rule in RULES:
            if (found := counted(rule, said)).status != "certified":
                continue
            certified += 1
            honest = [choice for choice, named in said if not named]
            behind = honest.count(found.choice)
            against = len(honest) - behind - honest.count(ABSTAINS)  # The silent may be against.
            assert behind > against, (rule, said)
            assert rule != "unanimous" or not against, said
            assert rule != "supermajority:2/3" or behind >= 2 * against, said
    assert certified


@pytest.mark.parametrize("n", SIZES)
def test_no_f_parties_move_a_certified_median_beyond_the_honest_numbers(n):
    for said in worlds(n, [number_choice(each) for each in (1, 2, 3)]):
        for order in (said, said[::-1]):
            if (found := counted("median", order)).status == "certified":
                honest = [number_of(choice) for choice, named in said if choice and not named]
                assert min(honest) <= number_of(found.choice) <= max(honest), order


@pytest.mark.parametrize("n", SIZES)
def test_false_sources_cost_no_certificate_that_a_dissent_would_not(n):
    liars, spared = tolerated(n), 0
    plain = [(choice, ()) for choice in (YES, NO, ABSTAINS, SILENT)]
    others = sources.of_peers(*ELECTORS[liars:n])
    # Honest voters with the same choice are alike, so a liar names a run of them.
    named = [others[a:b] for a, b in combinations(range(len(others) + 1), 2)] + [(b"?",)]
    lies = list(product((YES, NO, ABSTAINS), named))
    for honest, rule in product(combinations_with_replacement(plain, n - liars), RULES):
        dissent = counted(rule, [(NO, ())] * liars + list(honest))
        if (dissent.status, dissent.choice) == ("certified", YES):
            spared += 1
            for told in combinations_with_replacement(lies, liars):
                found = counted(rule, [*told, *honest])
                assert (found.status, found.choice) == ("certified", YES), (rule, told, honest)
    assert spared


def test_the_largest_set_is_found_whatever_the_answers_share():
    rng = random.Random(1)
    tokens = [sources.of_token(str(n), is_restricted=False) for n in range(9)]
    for _ in range(100):
        named = [tuple(rng.sample(tokens, rng.randrange(3))) for _ in range(7)]
        most = max(
            size
            for size in range(8)
            for some in combinations(named, size)
            if len({it for each in some for it in each}) == sum(map(len, some))
        )
        assert counted("majority", [(YES, each) for each in named]).counts == ((YES, most),)


def test_31_answers_in_a_ring_are_counted():
    said = [(YES, sources.of_peers(ELECTORS[(at + 15) % 31])) for at in range(31)]
    assert len(countable(request(), ELECTORS, answers_of(said))) == 15


def test_all_tokens_of_a_principal_are_one_party():
    free = sources.of_token("a", is_restricted=False)
    assert counted("majority", [(YES, (free,)), (YES, (TOKENS[0],))]).counts == ((YES, 1),)


@pytest.mark.parametrize(
    ("choices", "relying", "is_named"),
    [("yyyy", 4, True), ("yyyy", 3, True), ("yyyy", 2, False), ("yyyn", 2, True),
     ("yyyn", 1, False), ("y", 1, True), ("yyy", 0, False), ("yyyyyn-", 3, True)],
)  # fmt: skip
def test_a_party_is_named_if_it_could_have_decided(choices, relying, is_named):
    said = [
        ({"y": YES, "n": NO, "-": SILENT}[each], (TOKENS[0],) * (at < relying))
        for at, each in enumerate(choices)
    ]
    found = deciders(request(is_independent=False), ELECTORS, len(said), answers_of(said))
    assert found == (TOKENS[0],) * is_named


def test_sources_beyond_the_limits_become_unknown_and_keep_restricted_tokens():
    many = sources.merged(sources.of_peers(*ELECTORS, b"z" * 32, b"x" * 32), TOKENS, [b"junk"])
    assert {sources.UNKNOWN, *TOKENS} <= {*many}
    assert sum(map(len, many)) <= sources.SOURCES_BYTES
    assert sources.merged(many) == many


def test_sources_have_one_encoding_and_only_in_the_third_version():
    signed = with_sources(YES, tuple(TOKENS))
    assert is_choice(request(), SignedAnswer(signed, -1, b""))
    earlier = Request2(*FIELDS, "majority", "exact", b"", 0, 1, 1, 0, 0)
    assert not is_choice(earlier, SignedAnswer(signed, -1, b""))
    padded, unsorted = signed[:40] + b"x" + signed[41:], signed[:-8] + signed[-4:] + signed[-8:-4]
    for bent in (signed + b"\0", signed[:-1], signed[:65] + b"\x90", padded, unsorted):
        assert not is_choice(request(), SignedAnswer(bent, -1, b""))
