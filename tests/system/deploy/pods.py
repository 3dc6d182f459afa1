"""Runs the pods of the rendered chart as a kubelet would: their commands, volumes and probes."""

import base64
import json
import re

import yaml

from mesh.bootstrap.store import FolderStore
from tests.system.deploy.containers import AGENTS, DEPLOY, ENTRYPOINT, eventually, output, program

RELEASE = (
    "m", DEPLOY / "helm", "--namespace=shop", "--set=image.repository=mesh",
    "--set=workers.agents={/agents/tickets.py},founding.partitions=4",
)  # fmt: skip
KEDA = "workers.keda.enabled=true,workers.keda.skills={ticket}"
PEERS = ["m-peer-0", "m-peer-1", "m-peer-2"]
ADMIN = "m-admin-0"
API_PORT = "6443"


def render(*values):
    """Return the chart's objects by their kind and name."""
    text = output(program("helm"), "template", *RELEASE, *(f"--set={each}" for each in values))
    objects = filter(None, yaml.safe_load_all(text))
    return {(each["kind"], each["metadata"]["name"]): each for each in objects}


def secret(engine, name):
    """Wait for a Secret of the mock API, and return its values."""
    stored = eventually(lambda: FolderStore(engine.volume("secrets")).read(name))
    return {key: base64.b64decode(text).decode() for key, text in json.loads(stored.value).items()}


class Pod:
    """One pod at a new address. Only its claimed volumes outlast it."""

    def __init__(self, engine, chart, name):
        owner = name.rpartition("-")[0]
        workload = (chart.get(("StatefulSet", owner)) or chart["Deployment", owner])["spec"]
        service = f"{workload.get('serviceName', owner)}.shop.svc.cluster.local"
        host = engine.host(f"{name}.{service}", service)
        self.name, self.address, self.namespace = name, host.address, host.namespace
        self.spec, self.api = workload["template"]["spec"], engine.node.address
        self._engine, self._chart, self._running = engine, chart, {}
        self.volumes = {each["name"]: self._volume(each) for each in self.spec["volumes"]}
        for claim in workload.get("volumeClaimTemplates", ()):
            claimed = claim["metadata"]["name"]
            self.volumes[claimed] = engine.volume(f"{claimed}-{name}")

    def __getitem__(self, name):
        return self._running[name][1]

    def start(self):
        """Start the containers in order, and wait until all their probes pass."""
        for spec in self.spec.get("initContainers", ()):
            if spec.get("restartPolicy") == "Always":
                self._running[spec["name"]] = spec, self.run(spec)
                self._await_probe(spec, "startupProbe")
            else:
                self.run(spec).finish()
        for spec in self.spec["containers"]:
            self._running[spec["name"]] = spec, self.run(spec)
        for spec, _ in self._running.values():
            for kind in ("startupProbe", "readinessProbe", "livenessProbe"):
                self._await_probe(spec, kind)
        return self

    def stop(self):
        for spec, container in reversed(self._running.values()):
            if "lifecycle" in spec:
                container.execute(*spec["lifecycle"]["preStop"]["exec"]["command"])
            container.stop()

    def kill(self):
        for _, container in self._running.values():
            container.kill()

    def run(self, spec):
        fields = {
            "metadata.name": self.name,
            "status.podIP": self.address,
            "metadata.labels['topology.kubernetes.io/zone']": f"zone-{self.name[-1]}",
        }
        variables = {"KUBERNETES_SERVICE_HOST": self.api, "KUBERNETES_SERVICE_PORT": API_PORT} | {
            each["name"]: each.get("value") or fields[each["valueFrom"]["fieldRef"]["fieldPath"]]
            for each in spec["env"]
        }
        words = [re.sub(r"\$\((\w+)\)", lambda it: variables[it[1]], each) for each in spec["args"]]
        mounts = {"/agents": (AGENTS, "ro")} | {
            each["mountPath"]: (self.volumes[each["name"]], "ro" if each.get("readOnly") else "rw")
            for each in spec["volumeMounts"]
        }
        command = [*spec.get("command", ENTRYPOINT), *words]
        name = f"{self.name}-{spec['name']}"
        return self._engine.start(name, self.namespace, command, variables, mounts)

    def _volume(self, volume):
        if "projected" in volume:
            return self._engine.volume("account")
        if "persistentVolumeClaim" in volume:
            return self._engine.volume(volume["persistentVolumeClaim"]["claimName"])
        folder, files = self._engine.volume(f"{self.address}-{volume['name']}"), {}
        if "configMap" in volume:
            files = self._chart["ConfigMap", volume["configMap"]["name"]]["data"]
        elif "secret" in volume:
            files = secret(self._engine, volume["secret"]["secretName"])
        for name, text in files.items():
            (folder / name).write_text(text)
        return folder

    def _await_probe(self, spec, kind):
        ports = {each["name"]: each["containerPort"] for each in spec.get("ports", ())}
        container = self[spec["name"]]

        def passes():
            container.execute("true")  # This ends the test if the container has ended.
            match spec[kind]:
                case {"httpGet": {"port": port, "path": path}}:
                    self._engine.request(f"http://{self.address}:{ports[port]}{path}")
                case {"tcpSocket": {"port": port}}:
                    container.execute("bash", "-c", f": </dev/tcp/{self.address}/{ports[port]}")
                case probe:
                    container.execute(*probe["exec"]["command"])
            return True

        if kind in spec:
            eventually(passes)
