"""Starts turns of the `desk` fixture's actor, and reads how they ended."""

from tests.support.local_mesh.workflow_rig import ended, until_suspended


def said(mesh, user="ann"):
    return mesh.client.call("transcript", user=user)


def waiting_turn(mesh, skill="say", **inputs):
    run = mesh.client.submit(skill, user="ann", **inputs)
    mesh.run_until(lambda: any(each["task"] == run.id for each in mesh.questions()))
    until_suspended(mesh, run)
    return run


def ending(mesh, run):
    told = ended(mesh, run)
    return told["state"], told["error"] and told["error"]["kind"]
