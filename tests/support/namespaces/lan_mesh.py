"""Founds a mesh on the hosts of a LAN, and tells how its peers see each other."""

from tests.support.namespaces.lan import Host, Lan

HEAL_S = 60.0


def found(network: Lan, *options: str, founding: tuple[str, ...] = ()) -> None:
    """One host founds the mesh, with options of its own, and the others join over the network."""
    anna, *others = network.hosts
    anna.run("init", "--name", "anna", *options, *founding)
    anna.serve()
    for host in others:
        token = anna.run("invite").row["token"]
        host.run("join", token, "--name", host.mesh.path.name, *options)
        host.serve()


def view(host: Host) -> dict[str, str]:
    """The other members' states, as this host's peer sees them."""
    status = host.mesh.status(host.mesh.path.name)
    return {member["name"]: member["state"] for member in status.get("members", ())}


def sees(host: Host, **states: str) -> bool:
    seen = view(host)
    return all(seen.get(name) == state for name, state in states.items())


def all_see_all(network: Lan) -> bool:
    others = ["alive"] * (len(network.hosts) - 1)
    return all(list(view(host).values()) == others for host in network.hosts)
