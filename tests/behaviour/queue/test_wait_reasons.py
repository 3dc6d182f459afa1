"""Every peer names the real reason for a wait, also for a task on disk and for its caller."""

from mesh.cli.tasks.wait_chain import chain_line, last_awaited


def reason(mesh, task):
    said = [mesh.connect(peer).why(task.id)["waits_for"] for peer in mesh.peers]
    (only,) = {str(each).partition(", in ")[0] for each in said}
    return only


def test_a_task_far_back_in_the_queue_waits_for_what_holds_up_the_head(start):
    mesh = start()
    tasks = [mesh.client.submit("rationed", n=n) for n in range(20)]
    caller = mesh.client.submit("relay", target="rationed", inputs={"n": 0})
    mesh.run(15)
    assert reason(mesh, tasks[-1]).startswith("the rate limit of rationed")
    assert reason(mesh, caller).startswith("the call of rationed, which waits for the rate limit")
    for task in (*tasks, caller):
        task.cancel()


def test_a_backoff_is_named(start):
    mesh = start()
    task = mesh.client.submit("flaky")
    mesh.run(2)
    assert reason(mesh, task) == "its next retry"
    task.cancel()


def test_a_pause_is_no_longer_named_once_it_has_ended(start):
    mesh = start(1, pack=1)
    mesh.client.pause(skill="pack")
    tasks = [mesh.client.submit("pack", n=n) for n in range(12)]
    assert "is paused" in reason(mesh, tasks[-1])
    mesh.client.resume(skill="pack")
    assert mesh.client.why(tasks[-1].id)["waits_for"] is None


def test_a_turn_names_the_paused_turn_that_holds_its_key(start):
    mesh = start(1)
    mesh.client.pause(skill="hand_over")
    holder = mesh.client.submit("hand_over", name="a", other="b")
    task = mesh.client.submit("put", name="a", n=1)
    assert reason(mesh, task).endswith(f"shelf('a'), which the paused task {holder.id} holds")
    mesh.client.resume(skill="hand_over")


def test_nested_calls_are_followed_into_the_mailbox_of_an_actor(start):
    mesh = start()
    mesh.client.pause(skill="hand_over")
    mesh.client.submit("hand_over", name="a", other="b")
    inner = {"target": "put", "inputs": {"name": "a", "n": 1}}
    run = mesh.client.submit("relay", target="relay", inputs=inner)
    mesh.run(15)
    last = last_awaited(mesh.client.why(run.id), mesh.client.why)
    assert "(put@1) waits for the key of the actor shelf('a')" in chain_line(last)
    mesh.client.resume(skill="hand_over")
