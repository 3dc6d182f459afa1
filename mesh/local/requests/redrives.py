"""Lets a client safely repeat a redrive whose answer was lost."""

import os
from typing import Any


def with_nonce(arguments: dict[str, Any]) -> dict[str, Any]:
    """Return a redrive's arguments with the nonce by which leaders recognise a repetition."""
    return {"nonce": os.urandom(16).hex(), **arguments}


def after_lost_answer(answer: dict[str, Any]) -> dict[str, Any]:
    """Mark the refusals in a repeated redrive's answer, as the earlier try may have worked."""
    doubt = "an earlier try got no answer, and may have redriven it"
    refused = [
        {**each, "reason": f"{each['reason']}; {doubt}", "outcome_unknown": True}
        for each in answer["refused"]
    ]
    return {**answer, "refused": refused}
