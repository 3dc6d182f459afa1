"""One caller's waits for results leave room for the requests of others."""

from protocols.tasks.requests import lookups


def test_a_tokens_waits_do_not_use_up_the_peers_lookups(mesh, connect, bob, monkeypatch):
    monkeypatch.setattr(lookups, "LOOKUPS_LIMIT", 40)
    local, olga = mesh.connect("peer-2"), connect("olga", "peer-2", all_runs=True)
    own, far = bob.submit("listen"), mesh.connect("peer-3").submit("listen")
    mesh.pause("peer-3", 0.5)
    for _ in range(2):  # A lookup goes on after its wait was withdrawn.
        withdrawn = [olga.handle(far.id) for _ in range(50)]
        mesh.run(0.02)
        for handle in withdrawn:
            handle.give_up()
    handles = [olga.handle(far.id) for _ in range(100)]
    mesh.run(0.02)
    assert local.task(own.id)["task"] == bob.task(own.id)["task"]
    local.send(far.id, "go", 7)
    assert [handle.result() for handle in handles] == [7] * 100
