"""Places of steps."""

from mesh.agent.workflow.step_positions import PLACE_MOST, branch_of, keyed, named

WIRE_MOST = 128


def test_a_place_is_its_branch_and_a_number() -> None:
    branch = branch_of("3", 2)
    assert branch.following == "3.2.1"
    branch.count = 4
    assert branch_of(branch.following, 1).following == "3.2.5.1.1"


def test_branches_within_branches_have_short_places_that_differ() -> None:
    deep = {"": branch_of("1", 1)}
    for _ in range(60):
        deep = {
            way + side: branch_of(branch.following, number)
            for way, branch in deep.items()
            for number, side in ((1, "a"), (2, "b"))
        }
        deep = dict(list(deep.items())[-4:])
    places = {branch.following for branch in deep.values()}
    assert len(places) == len(deep) == 4
    assert all(len(place) <= WIRE_MOST for place in places)


def test_long_keys_have_short_places_that_differ() -> None:
    assert keyed("paid") == "=paid"
    one, other = keyed("x" * 256), keyed("x" * 255 + "y")
    assert one != other
    assert len(one) == len(other) == PLACE_MOST


def test_a_name_cannot_be_taken_for_another_place() -> None:
    assert named("tides") == ":tides"
    assert named("a.1.1") != branch_of(named("a"), 1).following
    assert not {"!", "#", "@"} & set(named("a!1#r1.@"))
