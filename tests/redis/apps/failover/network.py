"""Three nodes at the manual's addresses, each in its own network namespace, on a bridge without a route out."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager

from resp import Failure
from servers import Process, Servers

HOSTS = ["10.0.0.1", "10.0.0.2", "10.0.0.3"]
ADDRESSES = ",".join(f"{host}:20160" for host in HOSTS)
# The end of the PID namespace also kills the workers that the programs fork.
UNSHARE = ["unshare", "--net", "--pid", "--kill-child", "--mount-proc"]


def run(*command: str, script: str = "") -> str:
    return subprocess.run(command, input=script, stdout=subprocess.PIPE, text=True, check=True).stdout


def can_isolate() -> bool:
    """Whether this user and kernel have namespaces, bridges, veth pairs and nftables."""
    probe = "ip link add name lan type bridge && ip link add type veth && nft add table ip probe"
    return subprocess.run([*UNSHARE, "sh", "-c", probe]).returncode == 0


def isolate() -> None:
    """Restarts this script in new namespaces, and creates the bridge there."""
    if not os.environ.pop("NOKV_TEST_ISOLATED", None):
        os.execvpe("unshare", [*UNSHARE, sys.executable, "-B", *sys.argv], os.environ | {"NOKV_TEST_ISOLATED": "1"})
    if json.loads(run("ip", "-json", "route")):
        raise Failure("the network namespace has a route")
    script = "link set lo up\nlink add name lan up type bridge\naddress add 10.0.0.100/24 dev lan\n"
    run("ip", "-batch", "-", script=script)


class Node:
    """A node with a gateway. `settings` is the text of its configuration file."""

    def __init__(self, servers: Servers, host: str, settings: str) -> None:
        self.host = host
        self.name = f"node{HOSTS.index(host) + 1}"
        folder = servers.folder / self.name
        folder.mkdir()
        # Another process holds the namespace, so that the ports of a killed node refuse connections.
        holder = Process(servers, ["unshare", "--net", "sh", "-c", "echo ready; exec sleep inf"], folder / "holder")
        holder.find("(ready)")
        pid = str(holder.child.pid)
        self.enter = ["nsenter", "--target", pid, "--net"]
        run("ip", "-batch", "-", script=f"link add {self.name} up master lan type veth peer name eth0 netns {pid}\n")
        script = f"link set lo up\nlink set eth0 up\naddress add {host}/24 dev eth0\n"
        run(*self.enter, "ip", "-batch", "-", script=script)

        (folder / "node.toml").write_text(settings)
        command = [servers.nokv, "serve", "--config", "node.toml", "--workdir", "db", "--insecure"]
        command += ["--addr", f"{host}:20160", "--join", ADDRESSES, "--redis-addr", f"{host}:6380"]
        self.process = Process(servers, [*self.enter, *command], folder / "log")

    @contextmanager
    def killed(self) -> Iterator[None]:
        self.process.kill()
        yield
        self.process.start()

    @contextmanager
    def partitioned(self) -> Iterator[None]:
        """Drops all packets from and to the other nodes. Clients still reach the gateway."""
        others = ", ".join(host for host in HOSTS if host != self.host)
        rules = f"""table ip partition {{
            chain input {{ type filter hook input priority 0; ip saddr {{ {others} }} drop; }}
            chain output {{ type filter hook output priority 0; ip daddr {{ {others} }} drop; }}
        }}"""
        run(*self.enter, "nft", "-f", "-", script=rules)
        yield
        run(*self.enter, "nft", "delete table ip partition")
