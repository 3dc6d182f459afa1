"""The chart against a real Kubernetes control plane, in a namespace that has only loopback.

There is no kubelet, so pods are admitted and scheduled, but not started.
"""

import contextlib
import json
import os
import shutil
import subprocess
import sys
import tomllib

import pytest

from tests.support.namespaces.network import ip
from tests.system.deploy.containers import DEPLOY, ROOT, eventually, inside, output, program
from tests.system.deploy.pods import ADMIN, API_PORT, KEDA, PEERS, RELEASE, Pod, render
from tests.system.deploy.secrets_api import make_account

pytestmark = [pytest.mark.slow]
CONTROLLERS = "deployment,replicaset,statefulset,disruption,serviceaccount,persistentvolume-binder"
CHECK_STORE = """
import pathlib, sys
from mesh.bootstrap.kubernetes import SecretStore
from tests.system.deploy.secrets_api import check_store
check_store(SecretStore("m", pathlib.Path(sys.argv[1])))
"""


class ControlPlane:
    def __init__(self, engine, stack):
        self.namespace, self.account = f"{engine.network.name}-api", engine.volume("account")
        self._folder, self._stack = engine.folder, stack
        self._config = engine.folder / "kubeconfig"
        self._environment = {
            "PATH": os.environ["PATH"], "HOME": engine.folder, "KUBECONFIG": self._config,
            "KUBERNETES_SERVICE_HOST": "127.0.0.1", "KUBERNETES_SERVICE_PORT": API_PORT,
        }  # fmt: skip

    def start(self):
        ip("netns", "add", self.namespace)
        self._stack.callback(ip, "netns", "del", self.namespace)
        ip("-n", self.namespace, "link", "set", "lo", "up")
        make_account(self.account, "127.0.0.1")
        key, certificate = self.account / "server.key", self.account / "ca.crt"
        (self._folder / "users").write_text("of-the-test,admin,admin,system:masters\n")
        url = f"https://127.0.0.1:{API_PORT}"
        cluster = {"server": url, "certificate-authority": str(certificate)}
        context = {"cluster": "test", "user": "test", "namespace": "shop"}
        parts = {"cluster": cluster, "context": context, "user": {"token": "of-the-test"}}
        config = {f"{kind}s": [{"name": "test", kind: part}] for kind, part in parts.items()}
        self._config.write_text(json.dumps(config | {"current-context": "test"}))
        self._serve("etcd", "--data-dir=etcd", "--unsafe-no-fsync")
        self._serve(
            "kube-apiserver", "--etcd-servers=http://127.0.0.1:2379", "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1", "--endpoint-reconciler-type=none",
            f"--tls-cert-file={certificate}", f"--tls-private-key-file={key}",
            f"--service-account-key-file={key}", f"--service-account-signing-key-file={key}",
            f"--service-account-issuer={url}", "--service-cluster-ip-range=10.96.0.0/24",
            "--token-auth-file=users", "--authorization-mode=RBAC",
            "--disable-admission-plugins=TaintNodesByCondition",
        )  # fmt: skip
        eventually(lambda: self.run("kubectl", "get", "--raw=/readyz"), 2)
        common = f"--kubeconfig={self._config}", "--leader-elect=false", "--secure-port=0"
        self._serve("kube-controller-manager", *common, f"--controllers={CONTROLLERS}")
        self._serve("kube-scheduler", *common)

    def _serve(self, name, *words):
        command = *inside(self.namespace), program(name), *words
        with (self._folder / f"{name}.log").open("w") as log:
            process = subprocess.Popen(
                command, stdout=log, stderr=log, cwd=self._folder, env=self._environment
            )
        self._stack.enter_context(process)
        self._stack.callback(process.kill)

    def run(self, name, *words, **options):
        command = *inside(self.namespace), program(name), *words
        return output(*command, env=self._environment, cwd=ROOT, **options)

    def get(self, *words):
        return json.loads(self.run("kubectl", "get", *words, "-o", "json"))

    def act_as(self, pod):
        """Give a pod this API, and the token of its own service account."""
        token = self.run("kubectl", "create", "token", pod.spec["serviceAccountName"])
        pod.volumes["account"] = shutil.copytree(self.account, self._folder / pod.address)
        (pod.volumes["account"] / "token").write_text(token)
        pod.namespace, pod.api = self.namespace, "127.0.0.1"


def cluster_objects():
    """Yield a restricted namespace, and six nodes and volumes. The large nodes are in one zone."""
    restricted = {"pod-security.kubernetes.io/enforce": "restricted"}
    yield {"kind": "Namespace", "metadata": {"name": "shop", "labels": restricted}}
    for name in ("a1", "a2", "a3", "a4", "b1", "c1"):
        labels = {"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": name[0]}
        metadata = {"name": name, "labels": labels}
        room = {"cpu": "64" if name[0] == "a" else "4", "memory": "16Gi", "pods": "20"}
        yield {"kind": "Node", "metadata": metadata, "status": {"capacity": room}}
        volume = {"capacity": {"storage": "10Gi"}, "accessModes": ["ReadWriteOnce"]}
        volume["hostPath"] = {"path": f"/never-mounted/{name}"}
        yield {"kind": "PersistentVolume", "metadata": {"name": name}, "spec": volume}


@pytest.fixture
def plane(engine):
    with contextlib.ExitStack() as stack:
        made = ControlPlane(engine, stack)
        made.start()
        objects = (json.dumps({"apiVersion": "v1"} | each) for each in cluster_objects())
        made.run("kubectl", "create", "-f", "-", input="\n".join(objects))
        yield made


@pytest.mark.namespaces
def test_the_chart_is_installed_scheduled_upgraded_and_removed(plane, engine):
    def nodes():
        pods = plane.get("pods")["items"]
        found = {pod["metadata"]["name"]: pod["spec"].get("nodeName") for pod in pods}
        return len(found) == 3 + 1 + 2 + 2 + 1 and all(found.values()) and found

    def prepare(*names):
        pods = [Pod(engine, render(), name) for name in names]
        for pod in pods:
            plane.act_as(pod)
            accounts[pod.name] = pod.volumes["account"]
        containers = [pod.run(pod.spec["initContainers"][0]) for pod in pods]
        for pod, container in zip(pods, containers, strict=True):
            container.finish()
            shutil.rmtree(pod.volumes["data"])
        words = containers[0].log.read_text().splitlines()[-1].split()
        return words[0], words[-1]

    accounts = {}
    plane.run("helm", "install", *RELEASE)
    placed = eventually(nodes)
    assert sorted(placed[name][0] for name in PEERS) == ["a", "b", "c"]
    eventually(lambda: plane.get("pdb", "m-peer")["status"]["desiredHealthy"] == 2)

    outcome, mesh = prepare(*PEERS, ADMIN)
    assert outcome == "founded:"
    plane.run(sys.executable, "-c", CHECK_STORE, accounts[ADMIN])
    assert prepare("m-gateway-a") == ("joined:", mesh)
    for account in ("m-peer", "m-gateway", "m-rollout", "default"):
        for request in ("get secret m-mesh", "get secrets", "create secret generic new"):
            with pytest.raises(AssertionError, match="is forbidden"):
                plane.run("kubectl", f"--as=system:serviceaccount:shop:{account}", *request.split())
    for value, advice in (
        ("peers.replicas=1", "one peer at"),
        ("fullnameOverride=n", "empty mesh"),
    ):
        with pytest.raises(AssertionError, match=advice):
            plane.run("helm", "upgrade", *RELEASE, f"--set={value}")

    changes = ["--set=image.tag=next,peers.replicas=5,gateways.inPeerPods=true,backup.target=/b"]
    if definitions := os.environ.get("MESH_KEDA_CRDS"):
        plane.run("kubectl", "create", "-f", definitions)
        plane.run("kubectl", "wait", "--for=condition=Established", "crd", "--all")
        changes.append(f"--set={KEDA}")
    plane.run("helm", "upgrade", *RELEASE, *changes)
    eventually(lambda: plane.get("pod", "m-peer-4")["spec"].get("nodeName"))
    plane.run("helm", "uninstall", "m")
    plane.run("helm", "install", *RELEASE)
    assert prepare(PEERS[0]) == ("joined:", mesh)


@pytest.mark.namespaces
def test_an_update_stops_no_peer_while_another_is_down(plane, engine):
    def mark(name, ready, state="running"):
        status = {"phase": "Running", "conditions": [{"type": "Ready", "status": str(ready)}]}
        status["containerStatuses"] = [{"name": "peer", "state": {state: {}}}]
        patch = "--subresource=status", "--type=merge", "-p", json.dumps({"status": status})
        eventually(lambda: plane.run("kubectl", "patch", "pod", name, *patch))

    def pods(prefix):
        found = {it["metadata"]["name"]: it for it in plane.get("pods")["items"]}
        return {name: it for name, it in found.items() if name.startswith(prefix)}

    def updated(prefix="m-peer"):
        images = {name: it["spec"]["containers"][0]["image"] for name, it in pods(prefix).items()}
        return [name for name, image in images.items() if image == "mesh:next"]

    def waits_for(text):
        eventually(lambda: f"waiting: {text}" in roller.log.read_text().rstrip().split("\n")[-1])

    # Earlier releases of the chart left updates to Kubernetes.
    earlier = shutil.copytree(DEPLOY / "helm", engine.folder / "earlier")
    peers = earlier / "templates/peers.yaml"
    peers.write_text(peers.read_text().replace("updateStrategy:", "#"))
    (earlier / "templates/rollout.yaml").unlink()
    # A pod without a node is deleted at once, although there is no kubelet.
    plane.run("kubectl", "delete", "nodes", "--all")
    values = "--set=peers.minReadySeconds=1,gateways.enabled=false,workers.replicas=0"
    plane.run("helm", "install", "m", earlier, *RELEASE[2:], values)
    for name in PEERS:
        mark(name, ready=name != "m-peer-0")
    upgrade = "helm", "upgrade", *RELEASE, values, "--set=image.tag=next"
    plane.run(*upgrade)
    plane.act_as(pod := Pod(engine, render(), "m-rollout-a"))
    roller = pod.run(spec := pod.spec["containers"][0])
    eventually(lambda: updated() == ["m-peer-0"])
    waits_for("m-peer-0 must first")
    assert updated() == ["m-peer-0"]
    mark("m-peer-1", ready=False, state="waiting")
    eventually(lambda: updated() == PEERS[:2])
    for name in PEERS[:2]:
        mark(name, ready=True)
    waits_for("m-peer-2 must become")
    assert updated() == PEERS
    assert not (pod.volumes["tmp"] / "updated").exists()
    mark("m-peer-2", ready=True)
    eventually((pod.volumes["tmp"] / "updated").exists)
    roller.execute(*spec["readinessProbe"]["exec"]["command"])
    roller.stop()

    mark(ADMIN, ready=True)
    eventually(lambda: updated(ADMIN))
    for name in (ADMIN, *pods("m-rollout")):
        mark(name, ready=True)
    plane.run(*upgrade, "--wait")
    plane.run("kubectl", "rollout", "status", "statefulset/m-peer")
    with pytest.raises(AssertionError, match="m-rollout"):
        plane.run(*upgrade, "--set=peers.podAnnotations.a=b", "--wait", "--timeout=5s")
    with pytest.raises(AssertionError, match="m-rollout"):
        plane.run("helm", "rollback", "m", "--wait", "--timeout=5s")
    plane.run("helm", "rollback", "m", "1")
    eventually(lambda: updated() == PEERS[:2])


@pytest.mark.parametrize(
    ("value", "advice"),
    [
        ("image.repository=", "set image.repository"),
        ("image.tag=20261230", "want string"),
        ("peers.replica=5", "replica"),
        ("founding.replicas=4", "replicas"),
        ("workers.keda.enabled=true", "set workers.keda.skills"),
        (f"fullnameOverride={'x' * 24}", "at most 23"),
    ],
)
def test_wrong_values_are_refused(value, advice):
    with pytest.raises(AssertionError, match=f"(?s)Error: .*{advice}"):
        render(value)


def test_settings_reach_the_peers_and_restart_them():
    before, after = render(), render("peers.config.retention=30d,peers.config.quota=20000000000")
    config = tomllib.loads(after["ConfigMap", "m-config"]["data"]["mesh.toml"])
    assert (config["retention"], config["quota"]) == ("30d", 20_000_000_000)
    assert before["StatefulSet", "m-peer"] != after["StatefulSet", "m-peer"]
