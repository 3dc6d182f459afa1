"""Sites behind slow lines, and routers with NAT, at a switch of `network.py`."""

import subprocess

from tests.support.namespaces.delay import start_line
from tests.support.namespaces.network import INTERFACE, add_host, ip

NAT_RULES = f"""table ip router {{
    chain outward {{ type nat hook postrouting priority 100; oifname {INTERFACE} masquerade; }}
    chain own {{ type filter hook input priority 0; policy drop; }}
    chain through {{ type filter hook forward priority 0; policy drop
        iifname inside accept; ct state established,related accept; }}
}}
"""
QUEUE = ("burst", "16kb", "latency", "200ms")


class Site:
    """A bridge whose only way to the switch's own is a line with a delay and a rate.

    The line is a process, which ends with the process namespace that this runs in.
    """

    def __init__(self, switch: str, name: str, round_trip_s: float, mbit: int) -> None:
        self.name = self.bridge = name
        self._switch = switch
        self._line = start_line(switch, name, round_trip_s)
        for end in ("near", "far"):
            limit = ("dev", f"{name}-{end}", "root", "tbf", "rate", f"{mbit}mbit", *QUEUE)
            _run(switch, "tc", "qdisc", "add", *limit)
        self._prefix = ""

    def add_router(self, public: str, prefix: str) -> None:
        """Hide the site's hosts behind one address, at which nobody can connect to them."""
        router = f"{self.name}-nat"
        add_host(router, public, self._switch, router)
        ip("-n", self._switch, "link", "set", router, "master", self.bridge)
        self.bridge, self._prefix = f"{self.name}-lan", prefix
        ip("-n", self._switch, "link", "add", self.bridge, "up", "type", "bridge")
        port = ("link", "add", f"{self.name}-in", "master", self.bridge, "up", "type", "veth")
        ip("-n", self._switch, *port, "peer", "name", "inside", "netns", router)
        ip("-n", router, "addr", "add", f"{prefix}.254/24", "dev", "inside")
        ip("-n", router, "link", "set", "inside", "up")
        _run(router, "sh", "-c", "echo 1 > /proc/sys/net/ipv4/ip_forward")
        _run(router, "nft", "-f", "-", text=NAT_RULES)

    def plug_in(self, host: str, port: str, number: int) -> str:
        """Move a host here. Behind a router it gets a new address, which is returned."""
        ip("-n", self._switch, "link", "set", port, "master", self.bridge)
        if not self._prefix:
            return ""
        address = f"{self._prefix}.{number}"
        ip("-n", host, "addr", "flush", "dev", INTERFACE)
        ip("-n", host, "addr", "add", f"{address}/24", "dev", INTERFACE)
        ip("-n", host, "route", "replace", "default", "via", f"{self._prefix}.254")
        return address

    def close(self) -> None:
        """End the line, and remove the router."""
        with self._line:
            self._line.kill()
        if self._prefix:
            ip("netns", "del", f"{self.name}-nat")

    def set_line(self, is_up: bool) -> None:
        """The hosts see no change of their own links, only that their packets are lost."""
        place = ("master", self.name) if is_up else ("nomaster",)
        ip("-n", self._switch, "link", "set", f"{self.name}-far", *place)


def _run(namespace: str, *command: str, text: str | None = None) -> None:
    inside = ["nsenter", f"--net=/run/netns/{namespace}", *command]
    ran = subprocess.run(inside, input=text, capture_output=True, text=True, check=False)
    assert ran.returncode == 0, f"{' '.join(command)}: {ran.stderr.strip()}"
