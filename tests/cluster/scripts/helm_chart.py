"""Tests the Helm chart without a container engine: python3 helm_chart.py NOKV.

Needs helm, kubectl, kube-apiserver and etcd on PATH, and a NOKV with the features cluster and tls. Exits with 3 if a
tool is missing.

1. Helm installs and upgrades the chart on a real API server, in a namespace with the Pod Security level `restricted`.
2. The pods that the stored objects describe run as processes, each with a loopback address and a directory in place of
   its name and its volumes. They go through the init job, a rolling restart and the loss of a volume.
3. A release with default values and one with a password and tokens must both be closed: see closed.py.

Everything listens on loopback, and the tools get an environment that names only this test's API server.
"""

import base64
import contextlib
import http.client
import json
import os
import re
import secrets
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import closed

CHART = str(Path(__file__).parents[3] / "host/packaging/cluster/helm")
NAMESPACE = "data"
HOSTS = ["127.0.72.1", "127.0.72.2", "127.0.72.3"]
TIMEOUT_SECONDS = 300
KEYS = 200
PASSWORD = secrets.token_hex()
USERS = f"default off,app on #{'0' * 64} ~app:* +@all"
# Values that `helm template` accepts, and values that it refuses with these words.
ACCEPTED = [
    "tls.enabled=false,config.insecure=true",
    "tls.enabled=false,config.insecure=true,redis.passwordSecretName=redis",
    "redis.enabled=false,nodes=5,spread=false,storage.className=fast",
    "redis.tls=false,redis.passwordSecretName=redis",
    "redis.tls=false,config.insecure=true,redis.settings.protected-mode=no",
    f"redis.tls=false,redis.settings.user={{{USERS}}}",
    "redis.settings.tls-auth-clients=no,redis.passwordSecretName=redis",
    "redis.ca=ca.pem,tokens.secretName=tokens,redis.passwordSecretName=redis",
]
REFUSED = {
    "nodes=0": "nodes",
    "node=3": "node",
    "tls.enabled=false": "config.insecure=true",
    "tls.enabled=false,redis.passwordSecretName=redis": "config.insecure=true",
    "redis.tls=false": "set redis.passwordSecretName",
    "redis.tls=false,config.insecure=true": "protected-mode=no",
    "redis.tls=false,redis.settings.protected-mode=no": "config.insecure=true",
    "config.redis_tls=false": "set redis.passwordSecretName",
    "redis.tls=false,redis.settings.maxclients=9": "set redis.passwordSecretName",
    "redis.tls=false,redis.settings.user=app on >word": "default off",
    f"redis.tls=false,redis.settings.user={{{USERS},guest on nopass}}": "give every user",
    "redis.settings.tls-auth-clients=no": "set redis.passwordSecretName",
    "redis.settings.tls-auth-clients=false": "set redis.passwordSecretName",
    "redis.settings.tls-auth-clients=optional": "set redis.passwordSecretName",
    "redis.passwordSecretName=redis,redis.settings.user={default on nopass}": "remove that user",
    "tokens.secretName=tokens": "set redis.passwordSecretName",
    "tokens.secretName=tokens,redis.settings.maxclients=9": "set redis.passwordSecretName",
    "redis.ca=ca.pem": "redis.caSecretName",
    "redis.settings.tls-ca-cert-file=/etc/nokv/tls/ca.pem": "redis.caSecretName",
}


def until(what: str, look: Callable[[], Any]) -> None:
    end = time.monotonic() + TIMEOUT_SECONDS
    while not look():
        assert time.monotonic() < end, f"waited in vain: {what}"
        time.sleep(0.5)


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as server:
        return int(server.getsockname()[1])


class Site:
    """A directory, and the processes that run in it."""

    def __init__(self, root: Path, nokv: Path) -> None:
        self.root = root
        (root / "bin").mkdir()
        (root / "bin/nokv").symlink_to(nokv)
        self.env = {"PATH": f"{root}/bin:{os.environ['PATH']}", "HOME": str(root), "KUBECONFIG": f"{root}/kubeconfig"}
        self.processes: list[subprocess.Popen[bytes]] = []

    def attempt(self, *command: str, text: str = "") -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            command, cwd=self.root, env=self.env, input=text, text=True, capture_output=True, timeout=TIMEOUT_SECONDS
        )

    def run(self, *command: str, text: str = "") -> str:
        done = self.attempt(*command, text=text)
        assert done.returncode == 0 and "Warning" not in done.stderr, f"{command}: {done.stdout}{done.stderr}"
        return done.stdout

    def start(self, name: str, command: list[str], env: dict[str, str]) -> subprocess.Popen[bytes]:
        with open(self.root / f"{name}.log", "ab") as log:
            process = subprocess.Popen(
                command, cwd=self.root, env=self.env | env, stdout=log, stderr=log, start_new_session=True
            )
        self.processes.append(process)
        return process

    def stop(self) -> None:
        for process in reversed(self.processes):
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGKILL)
                process.wait()

    def kubectl(self, *args: str, text: str = "") -> str:
        return self.run("kubectl", "--kubeconfig=kubeconfig", f"--namespace={NAMESPACE}", *args, text=text)

    def helm(self, *args: str) -> str:
        return self.run("helm", "--kubeconfig=kubeconfig", f"--namespace={NAMESPACE}", *args)


def start_api_server(site: Site) -> None:
    site.run("nokv", "cluster", "certs", "api", "127.0.0.1")
    etcd, peer = (f"http://127.0.0.1:{free_port()}" for _ in range(2))
    port, token = free_port(), secrets.token_hex()
    flags = f"""--data-dir=etcd --listen-client-urls={etcd} --advertise-client-urls={etcd} --listen-peer-urls={peer}
        --initial-advertise-peer-urls={peer} --initial-cluster=default={peer}"""
    site.start("etcd", ["etcd", *flags.split()], {})
    (site.root / "tokens.csv").write_text(f"{token},admin,1,system:masters\n")
    flags = f"""--etcd-servers={etcd} --bind-address=127.0.0.1 --advertise-address=127.0.0.1 --secure-port={port}
        --endpoint-reconciler-type=none --tls-cert-file=api/node.pem --tls-private-key-file=api/node.key
        --token-auth-file=tokens.csv --authorization-mode=RBAC --service-cluster-ip-range=10.96.0.0/24
        --service-account-issuer=https://127.0.0.1:{port} --service-account-key-file=api/client.pem
        --service-account-signing-key-file=api/client.key"""
    server = site.start("kube-apiserver", ["kube-apiserver", *flags.split()], {})
    cluster = {"server": f"https://127.0.0.1:{port}", "certificate-authority": "api/ca.pem"}
    config = {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "test", "cluster": cluster}],
        "users": [{"name": "test", "user": {"token": token}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "current-context": "test",
    }
    (site.root / "kubeconfig").touch(mode=0o600)
    (site.root / "kubeconfig").write_text(json.dumps(config))

    def is_ready() -> bool:
        assert server.poll() is None, "kube-apiserver has exited"
        return site.attempt("kubectl", "--kubeconfig=kubeconfig", "get", "--raw=/readyz").returncode == 0

    until("the API server is ready", is_ready)
    site.kubectl("create", "namespace", NAMESPACE)
    levels = [f"pod-security.kubernetes.io/{mode}=restricted" for mode in ("enforce", "warn")]
    site.kubectl("label", "namespace", NAMESPACE, *levels)


def stored(site: Site) -> dict[tuple[str, str], Any]:
    """The objects of the namespace, by kind and name."""
    items = json.loads(site.kubectl("get", "statefulset,job,service,pdb,configmap,secret", "--output=json"))["items"]
    items += json.loads(site.kubectl("get", "networkpolicy", "--output=json"))["items"]
    return {(item["kind"], item["metadata"]["name"]): item for item in items}


def job_in(objects: dict[tuple[str, str], Any]) -> tuple[str, str]:
    (job,) = (key for key in objects if key[0] == "Job")
    return job


def check_selectors(objects: dict[tuple[str, str], Any]) -> None:
    nodes, job = (objects[key]["spec"]["template"] for key in [("StatefulSet", "nokv"), job_in(objects)])
    services = [objects["Service", name]["spec"] for name in ("nokv", "nokv-nodes", "nokv-native")]
    budget = objects["PodDisruptionBudget", "nokv"]["spec"]
    for selector in [service["selector"] for service in services] + [budget["selector"]["matchLabels"]]:
        assert selector.items() <= nodes["metadata"]["labels"].items(), selector
        assert not selector.items() <= job["metadata"]["labels"].items(), selector
    names = {port["name"] for port in nodes["spec"]["containers"][0]["ports"]}
    assert {port["targetPort"] for service in services for port in service["ports"]} == names
    assert services[1]["clusterIP"] == "None" and services[1]["publishNotReadyAddresses"]
    assert objects["StatefulSet", "nokv"]["spec"]["serviceName"] == "nokv-nodes"
    assert [[port["name"] for port in services[at]["ports"]] for at in (0, 2)] == [["redis"], ["nokv"]]
    native = objects["NetworkPolicy", "nokv"]["spec"]["ingress"][0]
    (peer,) = native["from"]
    assert native["ports"][0]["port"] == 20160
    for pod in (nodes, job):
        assert peer["podSelector"]["matchLabels"].items() <= pod["metadata"]["labels"].items()


class Pod:
    """Does for one pod what the kubelet would."""

    def __init__(self, site: Site, objects: dict[tuple[str, str], Any], owner: tuple[str, str], ordinal: int) -> None:
        self.site, self.name, self.host = site, f"{owner[1]}-{ordinal}", HOSTS[ordinal]
        self.dir = site.root / self.name
        spec = objects[owner]["spec"]["template"]["spec"]
        self.container = spec["containers"][0]
        self.env: dict[str, str] = {}
        for variable in self.container["env"]:
            source = variable.get("valueFrom", {})
            if "configMapKeyRef" in source:
                reference = source["configMapKeyRef"]
                value = objects["ConfigMap", reference["name"]]["data"][reference["key"]]
            elif source:
                assert source["fieldRef"]["fieldPath"] == "metadata.name"
                value = self.name
            else:
                value = variable["value"]
            self.env[variable["name"]] = self.inside(value)
        volumes = {volume["name"]: volume for volume in spec.get("volumes", [])}
        for mount in self.container.get("volumeMounts", []):
            path = Path(self.inside(mount["mountPath"]))
            path.mkdir(parents=True, exist_ok=True)
            volume = volumes.get(mount["name"], {})
            if "configMap" in volume:
                for name, text in objects["ConfigMap", volume["configMap"]["name"]]["data"].items():
                    (path / name).write_text(self.inside(text))
            elif "secret" in volume:
                data = objects["Secret", volume["secret"]["secretName"]]["data"]
                for item in volume["secret"]["items"]:
                    (path / item["path"]).write_bytes(base64.b64decode(data[item["key"]]))
                    (path / item["path"]).chmod(volume["secret"]["defaultMode"] | 0o200)
            else:
                assert mount["name"] == objects[owner]["spec"]["volumeClaimTemplates"][0]["metadata"]["name"]
                self.volume = path
        self.start()

    def inside(self, text: str) -> str:
        text = re.sub(r"\$\((\w+)\)", lambda match: self.env[match[1]], text)
        text = re.sub(rf"nokv-(\d)\.nokv-nodes\.{NAMESPACE}\.svc\.cluster\.local", lambda m: HOSTS[int(m[1])], text)
        assert ".svc" not in text, f"no pod has this name: {text}"
        return re.sub("/(etc|var/lib)/nokv", lambda match: f"{self.dir}{match[0]}", text).replace("0.0.0.0", self.host)

    def start(self) -> None:
        self.process = self.site.start(self.name, [self.inside(word) for word in self.container["command"]], self.env)

    def stop(self) -> None:
        self.process.terminate()
        assert self.process.wait(TIMEOUT_SECONDS) == 0, f"{self.name} did not stop cleanly"

    def port(self, name: str) -> int:
        return next(int(port["containerPort"]) for port in self.container["ports"] if port["name"] == name)

    def passes(self, probe: str) -> bool:
        assert self.process.poll() is None, f"{self.name} has exited"
        how = self.container[probe]
        if "exec" in how:
            return self.site.attempt(*(self.inside(word) for word in how["exec"]["command"])).returncode == 0
        try:
            socket.create_connection((self.host, self.port(how["tcpSocket"]["port"])), how["timeoutSeconds"]).close()
            return True
        except OSError:
            return False

    def serves(self) -> bool:
        try:
            with contextlib.closing(http.client.HTTPConnection(self.host, self.port("metrics"), 4)) as client:
                client.request("GET", "/ready")
                return client.getresponse().status == 200
        except OSError:
            return False

    def wait_until_ready(self) -> None:
        until(f"{self.name} serves", self.serves)
        for probe in ("startupProbe", "livenessProbe", "readinessProbe"):
            until(f"{probe} of {self.name}", lambda probe=probe: self.passes(probe))

    def execute(self, *command: str) -> str:
        """`kubectl exec`."""
        return self.site.run("env", *(f"{name}={value}" for name, value in self.env.items()), *command)

    def redis(self, commands: list[str]) -> list[str]:
        """Sends commands whose replies have one line."""
        certs = self.site.root / "certs"
        context = ssl.create_default_context(cafile=certs / "ca.pem")
        context.load_cert_chain(certs / "app.pem", certs / "app.key")
        plain = socket.create_connection((self.host, self.port("redis")), TIMEOUT_SECONDS)
        with context.wrap_socket(plain, server_hostname=f"nokv.{NAMESPACE}.svc") as client:
            client.sendall("".join(f"{line}\r\n" for line in ["PING", f"AUTH {PASSWORD}", *commands]).encode())
            with client.makefile() as lines:
                replies = [lines.readline().strip() for _ in range(len(commands) + 2)]
        assert replies[0].startswith("-NOAUTH") and replies[1] == "+OK", replies[:2]
        return replies[2:]


def check_closed(site: Site, nodes: list[Pod], password: str) -> None:
    pids = [pod.process.pid for pod in nodes]
    paths = [path for pod in nodes for path in (pod.dir, site.root / f"{pod.name}.log")]
    certs = site.root / "certs"
    closed.check(closed.Layout(str(site.root / "bin/nokv"), pids, paths, password, certs=certs, has_redis_tls=True))


def run_default_pod(site: Site, objects: dict[tuple[str, str], Any]) -> None:
    job, node = (Pod(site, objects, owner, 0) for owner in (job_in(objects), ("StatefulSet", "nokv")))
    assert job.process.wait(TIMEOUT_SECONDS) == 0
    node.wait_until_ready()
    check_closed(site, [node], "")
    node.stop()
    shutil.rmtree(node.dir)
    print("a release with default values was closed")


def install_defaults(site: Site) -> dict[tuple[str, str], Any]:
    """Returns the objects of a release with one node and default values, and removes the release."""

    def refusal(*args: str) -> str:
        done = site.attempt("helm", "--kubeconfig=kubeconfig", f"--namespace={NAMESPACE}", *args)
        assert done.returncode, args
        return done.stderr

    assert "has no redis-ca.pem" in refusal("install", "nokv", CHART, "--set=tls.secretName=redis")

    # As in release 0.8.0, the Redis port trusts the cluster's CA. An upgrade must not lock its clients out unasked.
    site.helm("install", "nokv", CHART, "--set=nodes=1")
    site.kubectl("patch", "configmap", "nokv", "--patch", json.dumps({"data": {"node.toml": "redis_tls = true"}}))
    assert "set redis.caSecretName" in refusal("upgrade", "nokv", CHART, "--reuse-values")
    site.helm("upgrade", "nokv", CHART, "--reuse-values", "--set=redis.caSecretName=nokv-tls", "--dry-run=server")
    site.helm("uninstall", "nokv")

    notes = site.helm("install", "nokv", CHART, "--set=nodes=1,config.reserve_bytes=16777216")
    assert f"redis-cli -h nokv.{NAMESPACE}.svc -p 6380 --tls --cacert ca.pem --cert app.pem --key app.key\n" in notes
    site.helm("upgrade", "nokv", CHART, "--reuse-values")
    objects = stored(site)
    site.helm("uninstall", "nokv")
    return objects


def run_pods(site: Site, objects: dict[tuple[str, str], Any]) -> None:
    rounds = 0

    def count(pod: Pod) -> None:
        """Increments every counter, and checks that no earlier increment was lost."""
        nonlocal rounds
        rounds += 1
        replies = pod.redis([f"INCR counter:{key}" for key in range(KEYS)])
        assert replies == [f":{rounds}"] * KEYS, set(replies)

    def stores() -> dict[int, Any]:
        return {
            store["id"]: store
            for store in json.loads(nodes[0].execute("nokv", "cluster", "stores", "--json"))["stores"]
        }

    job = Pod(site, objects, job_in(objects), 0)
    nodes = [Pod(site, objects, ("StatefulSet", "nokv"), 0)]
    until("a pod without a majority lets an update go on", lambda: nodes[0].passes("readinessProbe"))
    assert not nodes[0].serves()
    nodes += [Pod(site, objects, ("StatefulSet", "nokv"), ordinal) for ordinal in (1, 2)]
    assert job.process.wait(TIMEOUT_SECONDS) == 0
    for pod in nodes:
        pod.wait_until_ready()
        count(pod)
    job.start()
    assert job.process.wait(TIMEOUT_SECONDS) == 0
    first = stores()
    assert len(first) == 3, first
    print("the init job created one cluster of three nodes")
    check_closed(site, nodes, PASSWORD)
    print("a release with a password and tokens was closed")

    for ordinal in (2, 1, 0):
        nodes[ordinal].stop()
        count(nodes[ordinal - 1])
        nodes[ordinal].start()
        nodes[ordinal].wait_until_ready()
    assert stores().keys() == first.keys()
    print("a rolling restart kept the ids and all writes")

    # A pod that cannot reach the others stops an update while they serve.
    broken = nodes[2]
    broken.stop()
    site.run("nokv", "cluster", "certs", "other")
    files = {"NOKV_CLUSTER_CA": "ca.pem", "NOKV_CLUSTER_CERT": "node.pem", "NOKV_CLUSTER_KEY": "node.key"}
    env = broken.env
    broken.env = env | {name: f"other/{file}" for name, file in files.items()}
    broken.start()
    until("the broken pod is alive", lambda: broken.passes("livenessProbe"))
    count(nodes[0])
    until("another pod serves", nodes[0].serves)
    assert not broken.passes("readinessProbe")
    broken.stop()
    broken.env = env
    broken.start()
    broken.wait_until_ready()
    print("a pod with wrong certificates was not ready")

    lost = nodes[1]
    lost.process.kill()
    lost.process.wait()
    shutil.rmtree(lost.volume)
    lost.volume.mkdir()
    lost.start()
    lost.wait_until_ready()
    (new,) = stores().keys() - first.keys()
    (old,) = (id for id, store in first.items() if store["address"].startswith(lost.host))
    nodes[0].execute("nokv", "cluster", "status", "--wait", "--timeout=4m")
    # The remaining majority needs the new node.
    nodes[0].stop()
    count(lost)
    print(f"a pod that lost its volume replaced store {old} as store {new}, with all writes")


def test(site: Site) -> None:
    start_api_server(site)
    site.helm("lint", "--strict", CHART)
    for values in ACCEPTED:
        site.kubectl(
            "create", "--dry-run=server", "--filename=-", text=site.helm("template", "a", CHART, "--set", values)
        )
    for values, words in REFUSED.items():
        done = site.attempt("helm", "--kubeconfig=kubeconfig", "template", CHART, "--set", values)
        assert done.returncode and words in done.stderr, f"{values}: {done.stderr}"

    site.run("nokv", "cluster", "certs", "certs", f"nokv.{NAMESPACE}.svc", "--app=app")
    site.run("nokv", "token", "--tokens=certs/tokens.txt", "operator", "admin")
    files = [f"--from-file=certs/{name}" for name in ("ca.pem", "node.pem", "node.key", "redis-ca.pem", "tokens.txt")]
    site.kubectl("create", "secret", "generic", "nokv-tls", *files)
    site.kubectl("create", "secret", "generic", "redis", f"--from-literal=password={PASSWORD}")
    defaults = install_defaults(site)
    (site.root / "values.yaml").write_text(
        "redis: {passwordSecretName: redis, caSecretName: nokv-tls, settings: {maxclients: 100}}\n"
        "tokens: {secretName: nokv-tls}\nconfig: {reserve_bytes: 16777216}\n"
    )
    site.helm("install", "nokv", CHART, "--values=values.yaml")
    objects = stored(site)
    check_selectors(objects)

    def upgrade(values: str) -> tuple[Any, tuple[str, str]]:
        site.helm("upgrade", "nokv", CHART, "--reuse-values", f"--set={values}")
        upgraded = stored(site)
        return upgraded["StatefulSet", "nokv"]["spec"]["template"], job_in(upgraded)

    template = objects["StatefulSet", "nokv"]["spec"]["template"]
    pause = template["spec"]["containers"][0]["lifecycle"]["preStop"]["exec"]["command"]
    assert pause[0] == "sleep" and int(pause[1]) < template["spec"]["terminationGracePeriodSeconds"]
    assert upgrade("nodes=5")[0] == template, "scaling restarts the pods"
    assert upgrade("nodes=3,config.zone=a")[0] != template
    assert upgrade("image.tag=corrected")[1] != job_in(objects)
    upgrade("network.separatePorts=false")
    site.helm("upgrade", "nokv", CHART, "--reset-values", "--values=values.yaml")
    assert ("NetworkPolicy", "nokv") not in stored(site), "an upgrade has closed the native port unasked"
    upgrade("network.separatePorts=true")
    check_selectors(stored(site))
    # Tools that apply rendered manifests must be able to change the image.
    for tag in ("1", "2"):
        site.kubectl("apply", "--filename=-", text=site.helm("template", "b", CHART, f"--set=image.tag=v{tag}"))
    print("the API server accepted an installation and an upgrade")
    site.stop()
    run_default_pod(site, defaults)
    run_pods(site, objects)


def main() -> int:
    missing = [tool for tool in ("helm", "kubectl", "kube-apiserver", "etcd") if not shutil.which(tool)]
    if missing:
        print(f"the test of the Helm chart was NOT run: {', '.join(missing)} missing")
        return 3
    os.umask(0o022)
    with tempfile.TemporaryDirectory() as root:
        site = Site(Path(root), Path(sys.argv[1]).resolve())
        try:
            test(site)
        except BaseException:
            for log in sorted(site.root.glob("*.log")):
                print(f"--- {log.name}", *log.read_text(errors="replace").splitlines()[-15:], sep="\n", file=sys.stderr)
            raise
        finally:
            site.stop()
    return 0


if __name__ == "__main__":
    sys.exit(main())
