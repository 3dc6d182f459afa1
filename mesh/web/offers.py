"""Which actions a viewer is offered: those that the mesh would not refuse.

The peer enforces the rules (`mesh/runtime/access/`), and this only predicts its answers from the
token, the task and what is hosted. `tests/behaviour/access/test_offers.py` compares the two.
"""

from collections.abc import Collection
from contextlib import suppress
from typing import Any

import msgspec

from mesh.definitions.limits import PEOPLE
from mesh.local.grants import ANY, Grant, role_of
from mesh.local.requests.schedules import SCHEDULE
from protocols.blackboard.values.policies import THE_POLICIES, Policy
from protocols.blackboard.values.replica import POLICIES_PREFIX

Row = dict[str, Any]


class Offers:
    """The actions that are offered to a token's holder, or to the operator if `grant` is None.

    Attributes:
        hosts: The peers that host each ``name@version``. A skill that waits for workers has none.
        roles: The roles of the token or of the operator's peer, or None if they are not known.
        may_act: Whether the viewer may change anything.
        may_operate: Whether the viewer may also control what belongs to others.
    """

    def __init__(self, grant: Grant | None) -> None:
        self._grant = grant
        self.hosts: dict[str, list[str]] = {}
        self.roles: Collection[str] | None = grant.roles if grant else None
        self.may_act = grant is None or not grant.read_only
        self.may_operate = self.may_act and (grant is None or grant.all_runs)

    def start(self, skill: str, actor: Row | None = None) -> bool:
        """Whether a skill can be called, for the actor with this ``type`` and ``key`` if any."""
        if self._grant and actor and not self._grant.may_address(actor["type"], actor["key"]):
            return False
        return self._may_call(skill) and any(_name(each) == skill for each in self.hosts)

    def new_key(self, actor_type: str, unique: str) -> str:
        """Returns the key of an actor that the viewer may address, or "" if there is none."""
        if (grant := self._grant) is None:
            return unique
        patterns = [each.partition(":")[2] for each in grant.actors] or [f"{grant.principal}/{ANY}"]
        keys = (each.replace(ANY, unique) for each in patterns)
        return next((key for key in keys if grant.may_address(actor_type, key)), "")

    def run_again(self, task: Row) -> bool:
        """Whether a task's skill can be called with the same inputs."""
        return self.start(_name(task["skill"]), task.get("actor"))

    def cancel(self, task: Row) -> bool:
        """Whether a task can be cancelled."""
        return _goes_on(task) and self._may_steer(task)

    def send(self, task: Row) -> bool:
        """Whether a task can be sent a message."""
        is_shared = _is_child(task) and (task["key"] or (task["stands_for"] and not task["actor"]))
        is_allowed = self.may_operate or (self._may_call(_name(task["skill"])) and not is_shared)
        is_open = is_workflow(task) and _goes_on(task) and not task.get("mailbox_closed")
        if (grant := self._grant) and task["principal"] == grant.principal:
            is_allowed = is_allowed and bool(task.get("caller_sends"))
        if grant and self.may_act and grant.may_send_any(_name(task["skill"])):
            is_allowed = True
        return is_allowed and is_open

    def redrive(self, task: Row) -> bool:
        """Whether a task can be redriven. Its leader may still object because of a child."""
        return _has_failed(task) and self._may_steer(task) and not self.against_redrive(task)

    def against_redrive(self, task: Row) -> str:
        """Returns why a failed task that the viewer may control cannot be redriven, or ""."""
        if not (_has_failed(task) and self._may_steer(task)):
            return ""
        # A delivery or a reaction moves to the newest version, and a token sees only its skills.
        is_known = self._may_call(_name(task["skill"])) and not task.get("cause")
        is_hostless = is_known and not self.hosts.get(task["skill"])
        return task.get("redrive_objection") or f"no live peer hosts {task['skill']}" * is_hostless

    def fork(self, task: Row) -> bool:
        """Whether a task can be forked at all. A dry run tells whether it can from a given step."""
        is_forkable = is_workflow(task) and not task.get("actor")
        return self.may_operate and is_forkable and self.start(_name(task["skill"]))

    def answer(self, question: Row) -> bool:
        """Whether a question can be answered."""
        if self._grant is not None:
            return self.may_act and self._grant.may_answer(question)
        role = role_of(question)
        return self.may_act and (not role or self.roles is None or role in self.roles)

    def delete_actor(self, actor: Row) -> bool:
        """Whether an actor can be deleted."""
        return self.may_operate and not (actor["busy"] or actor["queued"] or actor["released"])

    def write(self, key: str, policies: Row) -> bool:
        """Whether an entry of the blackboard can be changed. `policies` maps keys to values."""
        wanted = _writers_of(key, policies)
        has_role = not wanted or self.roles is None or any(each in self.roles for each in wanted)
        return self._grant is None and has_role

    def order(self, key: str) -> bool:
        """Whether an item of a crew, whose orders have this key, can be accepted or revised."""
        grant = self._grant
        return grant is None or (self.may_act and key.startswith(grant.board_write or ()))

    def _may_call(self, skill: str) -> bool:
        is_named = self._grant is None or self._grant.may_call(skill)
        return self.may_act and is_named and skill not in (PEOPLE, SCHEDULE)

    def _may_steer(self, task: Row) -> bool:
        return self.may_operate or (self._may_call(_name(task["skill"])) and not _is_child(task))


def is_workflow(task: Row) -> bool:
    """Whether a task runs a handler that a user wrote as a workflow."""
    return bool(task["workflow"]) and _name(task["skill"]) not in (PEOPLE, SCHEDULE)


def _writers_of(key: str, policies: Row) -> Collection[str]:
    """Returns the roles that the policy with the longest prefix of a key names."""
    if key.startswith(POLICIES_PREFIX):
        return THE_POLICIES.roles
    while key:
        for name in (POLICIES_PREFIX + key, f"{POLICIES_PREFIX}{key}/"):
            with suppress(msgspec.ValidationError):
                return msgspec.convert(policies.get(name), Policy).roles
        key = key.rpartition("/")[0]
    return ()


def _name(skill: str) -> str:
    return skill.rpartition("@")[0]


def _is_child(task: Row) -> bool:
    return bool(task["parent"] or task.get("called_by"))


def _goes_on(task: Row) -> bool:
    return not task["settled"] and task.get("ends_as") in (None, "accepted")


def _has_failed(task: Row) -> bool:
    has_failed = task["state"] == "dead" or (task["state"] == "failed" and is_workflow(task))
    return bool(has_failed or task.get("undo_left"))
