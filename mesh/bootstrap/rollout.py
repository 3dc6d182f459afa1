"""Replaces the outdated pods of the peers' StatefulSet, without taking a second peer down.

Kubernetes' own rolling update cannot promise that for pods that start in parallel. A running peer
is only ever evicted, so the disruption budget also settles a race with the drain of a node.

The rolling update has a partition above all pods, so Kubernetes stops none. `mesh bootstrap roll`
runs in a Deployment of its own. It sets the StatefulSet's `status.currentRevision`, from which such
pods are created, to the newest revision, and then evicts the outdated pods. Its own pod is ready
once they are all updated, so `helm upgrade --wait` waits for them.

The other ways to update the pods were rejected. Server-side apply cannot switch an existing
StatefulSet to `OnDelete`, and `kubectl rollout status` refuses that strategy. Lowering the
partition step by step conflicts with Helm's ownership of the field, and needs the right to change
the pods' template, which gives access to every Secret. A Helm hook would also block upgrades
without `--wait`. `OrderedReady` blocks every pod behind one that cannot start, and cannot be set on
an existing StatefulSet. `maxUnavailable` depends on a feature gate. A `preStop` hook can delay a
stop, but cannot refuse it. The admin's pod waits for the founding, so it could not correct a first
installation with a wrong image.
"""

from typing import Any

import msgspec

from mesh.bootstrap.kubernetes_api import Api
from mesh.bootstrap.store import NotYet

CONTAINER = "peer"
APPS = "apis/apps/v1"
Object = dict[str, Any]


class _Pod(msgspec.Struct):
    metadata: Object
    status: Object = {}

    @property
    def is_stopping(self) -> bool:
        return "deletionTimestamp" in self.metadata

    @property
    def runs_peer(self) -> bool:
        containers = self.status.get("containerStatuses", ())
        states = [each["state"] for each in containers if each["name"] == CONTAINER]
        return bool(self.ready_period) or any("running" in state for state in states)

    @property
    def ready_period(self) -> str:
        """A name for the time that it has been ready without a break, or "" if it is not ready."""
        for each in self.status.get("conditions", ()):
            if (each["type"], each["status"]) == ("Ready", "True") and not self.is_stopping:
                return f"{self.metadata['uid']} {each.get('lastTransitionTime')}"
        return ""


class Rollout:
    """Updates one StatefulSet whose partition is above all pods. A restart lengthens a pause."""

    def __init__(self, api: Api, name: str) -> None:
        self._api = api
        self._name = name
        self._first_seen: dict[str, float] = {}
        """When each ready period was first seen. The nodes' clocks are not relied on."""

    def step(self, now_s: float) -> str:
        """Replace one pod and return its name, or return "" if all are up to date and ready.

        Raises:
            NotYet: No pod may be stopped now, or the API has failed.
        """
        spec, status = self._prepare()
        names = [f"{self._name}-{number}" for number in reversed(range(spec["replicas"]))]
        pods = {it: pod for it in names if (pod := self._api.request("GET", f"pods/{it}", _Pod))}
        pause_s = spec.get("minReadySeconds", 0)
        unsteady = set(names) - self._ready_for(pods, pause_s, now_s)
        outdated = {
            name: pod
            for name, pod in pods.items()
            if pod.metadata["labels"].get("controller-revision-hash") != status["updateRevision"]
        }
        for name, pod in outdated.items():
            # A peer that is not ready may still vote. One that does not run cannot be missed.
            if not pod.is_stopping and (unsteady <= {name} or not pod.runs_peer):
                self._replace(name, pod)
                return name
        if outdated:
            raise NotYet(f"{', '.join(sorted(unsteady))} must first be ready for {pause_s} s")
        if unready := [it for it in names if it not in pods or not pods[it].ready_period]:
            raise NotYet(f"{', '.join(sorted(unready))} must become ready")
        return ""

    def _prepare(self) -> tuple[Object, Object]:
        """Return the StatefulSet's spec and status, once it creates pods of the newest revision."""
        path = f"statefulsets/{self._name}"
        found = self._api.request("GET", path, Object, group=APPS)
        if found is None:
            raise NotYet(f"there is no StatefulSet {self._name} in this pod's namespace")
        metadata, spec, status = found["metadata"], found["spec"], found["status"]
        if spec["updateStrategy"].get("rollingUpdate", {}).get("partition", 0) < spec["replicas"]:
            raise NotYet(f"{self._name} needs the chart's update strategy: run `helm upgrade`")
        if status.get("observedGeneration") == metadata["generation"]:
            if status["currentRevision"] != status["updateRevision"]:
                # Pods below the partition are created from the current revision.
                patch = {
                    "metadata": {"resourceVersion": metadata["resourceVersion"]},
                    "status": {"currentRevision": status["updateRevision"]},
                }
                self._api.request("PATCH", f"{path}/status", Object, patch, "Conflict", APPS)
            elif status["replicas"] <= spec["replicas"]:
                return spec, status
        raise NotYet(f"Kubernetes is still applying the last change of {self._name}")

    def _ready_for(self, pods: dict[str, _Pod], pause_s: float, now_s: float) -> set[str]:
        periods = {pod.ready_period: name for name, pod in pods.items() if pod.ready_period}
        self._first_seen = {each: self._first_seen.get(each, now_s) for each in periods}
        return {periods[each] for each, seen in self._first_seen.items() if now_s - seen >= pause_s}

    def _replace(self, name: str, pod: _Pod) -> None:
        if pod.runs_peer:
            eviction = {
                "apiVersion": "policy/v1",
                "kind": "Eviction",
                "metadata": {"name": name},
                "deleteOptions": {"preconditions": {"uid": pod.metadata["uid"]}},
            }
            self._api.request("POST", f"pods/{name}/eviction", Object, eviction)
        else:
            # The budget would keep a fix from reaching several pods that cannot start.
            unchanged = {key: pod.metadata[key] for key in ("uid", "resourceVersion")}
            self._api.request("DELETE", f"pods/{name}", Object, {"preconditions": unchanged})
