"""A peer that advertises skills which its credential does not allow."""

from simulations.world.adversary import Adversary


class Squatter(Adversary):
    """Offers every skill of the scenario. A real peer's runtime would leave out all but one."""

    hosting_limit = ("short",)
