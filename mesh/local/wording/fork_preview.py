"""What a fork will do, in sentences for the command line and the web UI."""

from collections.abc import Mapping
from typing import Any


def consequences(plan: Mapping[str, Any]) -> list[str]:
    """Return sentences on what a fork will do, given the answer to the request ``fork``.

    The sentences contain text that users wrote.
    """
    kept, again, keyed = plan["inherited_calls"], plan["repeated_calls"], plan["keyed_calls"]
    sentences = (
        f"The fork runs version {plan['version']}, and takes {_count(plan['inherited'], 'step')} "
        "from the record.",
        kept and f"It reuses the outcome of {_count(kept, 'child task')}.",
        again > keyed and f"It makes {_count(again - keyed, 'call')} again, with new child tasks.",
        again > keyed and "A skill with retries=0 runs again too, if such a call is for one.",
        keyed
        and f"For {_count(keyed, 'call')} with a key, it joins the task that the key already has.",
        plan["original_open"] and "The original has not ended, and goes on beside the fork.",
        plan["undo_steps"]
        and "The work that both runs share is undone only if both are cancelled or fail.",
        plan["unrepeatable"]
        and f"It repeats steps that are not repeatable: {', '.join(plan['unrepeatable'])}.",
    )
    return [sentence for sentence in sentences if sentence]


def _count(number: int, noun: str) -> str:
    return f"{number:,} {noun}{'' if number == 1 else 's'}"
