"""What the takers of a scenario do."""

from typing import Annotated

import msgspec

QUEUE = "chores"


class TakerLoad(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """How many tasks are added to a queue, and how many takers work them off."""

    tasks: Annotated[int, msgspec.Meta(ge=0)] = 0
    count: Annotated[int, msgspec.Meta(ge=1)] = 6
