"""Builds small histories for the tests of the checker."""

import itertools

from tests.verification.torture.history import Event, Execution, Operation, Request

NUMBERS = itertools.count()
FINISHED = Event("finished", 100)


def operation(name="op", time=0, **more):
    return Operation(name, "order", time, **more)


def request(action, time, name="op", host="h1", outcome="ok", **more):
    return Request(next(NUMBERS), name, action, host, time, time + 0.5, outcome=outcome, **more)


def acknowledged(time=1, task="T", copies=3, **more):
    return request("submit", time, task=task, copies=copies, **more)


def ran(what="work", time=2, nonce="a", name="op", task="T", **more):
    return Execution(name, what, time, nonce, task, **more)


def ended(time=9, nonce="a", name="op", host="h1", **result):
    return request("read", time, name, host, state="done", result={"nonce": nonce, **result})


ACCEPTED = [operation(), acknowledged(), FINISHED]
DONE = [*ACCEPTED, ran(), ended()]
