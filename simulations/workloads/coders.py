"""What the rival agents of a scenario are asked to do."""

from typing import Annotated

import msgspec

SKILL = "repair"


class CoderLoad(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """How many batches of tasks go to a broken agent, a slow one and one with a usage limit."""

    batches: Annotated[int, msgspec.Meta(ge=0)] = 0
