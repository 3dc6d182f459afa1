"""What a client needs to repeat a redrive whose answer was lost."""

import os
from typing import Any


def with_nonce(arguments: dict[str, Any]) -> dict[str, Any]:
    """Return a redrive's arguments with the nonce by which leaders recognise a repetition."""
    return {"nonce": os.urandom(16).hex(), **arguments}


def after_lost_answer(answer: dict[str, Any]) -> dict[str, Any]:
    """Return the answer to a repeated redrive, whose refusals say nothing of the earlier try."""
    doubt = "an earlier try got no answer, and may have redriven it"
    refused = [
        {**each, "reason": f"{each['reason']}; {doubt}", "outcome_unknown": True}
        for each in answer["refused"]
    ]
    return {**answer, "refused": refused}
