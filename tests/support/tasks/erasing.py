"""Plans and carries out erasures, and finds out which tasks are left."""

from protocols.tasks.messages import EraseWanted
from tests.support.tasks.attempt import Attempt
from tests.support.tasks.run_requests import answered


def plan(made, task):
    return answered(made, EraseWanted(0, task, is_dry_run=True), "w").answer


def erase(made, task):
    return answered(
        made, EraseWanted(0, task, plan(made, task).erased.accepted_wall_ns), "w"
    ).answer


def known(made):
    return {view.task for view in made.listed("w").views}


def child_of(made, parent, place, value=1, **fields):
    return Attempt(made, *made.answer("w", parent.call(place, value, **fields)).tasks)
