"""A switch in a network namespace of its own, and the namespaces of hosts that are cabled to it."""

import subprocess

BRIDGE = "bridge"
INTERFACE = "eth0"
NOBODY = "02:00:00:00:00:00"


def ip(*words: str) -> None:
    """Runs ``ip``.

    Raises:
        AssertionError: it failed; with what it said.
    """
    ran = subprocess.run(["ip", *words], capture_output=True, text=True, check=False)
    assert ran.returncode == 0, f"ip {' '.join(words)}: {ran.stderr.strip()}"


def add_switch(switch: str, *more_bridges: str) -> None:
    """Makes the namespace `switch`, with a bridge that reaches nothing outside it."""
    ip("netns", "add", switch)
    for bridge in (BRIDGE, *more_bridges):
        ip("-n", switch, "link", "add", bridge, "type", "bridge")
        ip("-n", switch, "link", "set", bridge, "up")


def add_host(namespace: str, address: str, switch: str, port: str) -> None:
    """Makes a host's namespace, and cables it to a new port of the switch."""
    ip("netns", "add", namespace)
    near = ("link", "add", port, "type", "veth")
    ip("-n", switch, *near, "peer", "name", INTERFACE, "netns", namespace)
    ip("-n", switch, "link", "set", port, "master", BRIDGE, "up")
    ip("-n", namespace, "addr", "add", f"{address}/24", "dev", INTERFACE)
    ip("-n", namespace, "link", "set", INTERFACE, "up")
    ip("-n", namespace, "link", "set", "lo", "up")


def lose_packets(namespace: str, address: str) -> None:
    """Send a host's packets for an address to hardware that nobody has, so nobody sees an error."""
    entry = (address, "lladdr", NOBODY, "dev", INTERFACE, "nud", "permanent")
    ip("-n", namespace, "neighbour", "replace", *entry)
