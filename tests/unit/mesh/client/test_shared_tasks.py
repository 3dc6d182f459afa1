"""Several callers of one client wait for the same task, as they do in a gateway."""

from mesh.client.core import ClientCore
from mesh.local.ipc.codec import for_peer
from mesh.local.ipc.value_encoding import encode_inputs
from mesh.local.messages import Accepted, Settled, SettledTask
from mesh.local.options import Options


def test_one_callers_deadline_does_not_cost_another_its_result():
    core = ClientCore("run")
    orders = [core.order("pay", Options(deadline=each), collect=False) for each in (0, 1)]
    patient, hasty = (core.entry(order, 0, encode_inputs({}), "key") for order in orders)
    for entry in (patient, hasty):
        core.submit([entry])
        (sent,) = for_peer().feed(core.take_outgoing())
        core.receive(Accepted(request=sent.request, tasks=["task"]))
    core.expire(hasty)
    core.receive(Settled(tasks=[SettledTask("task", "done")]))
    assert (hasty.outcome.state, patient.outcome.state) == ("expired", "done")
