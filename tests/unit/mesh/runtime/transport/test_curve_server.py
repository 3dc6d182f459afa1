"""The server of CurveZMQ takes what a client proves, and ends the connection for anything else.

The other tests of this folder talk to it with libzmq. This client can also break the rules.
"""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from nacl.bindings import crypto_box, crypto_box_keypair, crypto_box_open

from mesh.runtime.transport.curve_server import SIGNATURE, CurveServer, ProtocolViolation
from tests.support.transport.curve import new_curve_keys

GREETING = SIGNATURE + b"\x03\x01" + b"CURVE".ljust(52, b"\0")
LIMIT = 1000


def frame(body):
    return b"\x02" + len(body).to_bytes(8, "big") + body


class Client:
    def __init__(self, admits=lambda key: True):
        self.keys, self.theirs = new_curve_keys(), new_curve_keys()
        self.public, self.secret = crypto_box_keypair()
        self.replies, self.nonce = [], 0
        self.server = CurveServer(self.theirs, LIMIT, admits, self.replies.append)

    def say(self, data):
        return list(self.server.receive(data))

    def box(self, prefix, data, to):
        self.nonce += 1
        nonce = self.nonce.to_bytes(8, "big")
        return nonce + crypto_box(data, prefix + nonce, to, self.secret)

    def hello(self):
        box = self.box(b"CurveZMQHELLO---", bytes(64), self.theirs.public)
        return frame(b"\x05HELLO\x01\x00" + bytes(72) + self.public + box)

    def initiate(self, claimed=None, vouched=None, metadata=b""):
        nonce, box = self.replies[-1][10:26], self.replies[-1][26:]
        welcome = crypto_box_open(box, b"WELCOME-" + nonce, self.theirs.public, self.secret)
        self.temporary, cookie = welcome[:32], welcome[32:]
        vouched = vouched or self.public + self.theirs.public
        vouch = crypto_box(vouched, b"VOUCH---" + nonce, self.temporary, self.keys.secret)
        said = (claimed or self.keys.public) + nonce + vouch + metadata
        return frame(b"\x08INITIATE" + cookie + self.box(b"CurveZMQINITIATE", said, self.temporary))

    def message(self, flags_and_data):
        return frame(b"\x07MESSAGE" + self.box(b"CurveZMQMESSAGEC", flags_and_data, self.temporary))

    def after(self, steps):
        """Take so many steps of a good conversation, and return the bytes of the next one."""
        script = [lambda: GREETING, self.hello, self.initiate, lambda: self.message(b"\0data")]
        for step in script[:steps]:
            self.say(step())
        return script[steps]()


def test_a_conversation_may_arrive_byte_by_byte():
    client = Client()
    for make in (lambda: GREETING, client.hello, client.initiate, lambda: client.message(b"\0hi")):
        heard = [message for byte in make() for message in client.say(bytes([byte]))]
    assert (heard, client.server.key) == ([b"hi"], client.keys.public.hex())


@pytest.mark.parametrize(
    "lie",
    [
        lambda client: {"claimed": new_curve_keys().public},
        lambda client: {"claimed": bytes(32)},
        lambda client: {"vouched": new_curve_keys().public + client.theirs.public},
        lambda client: {"vouched": client.public + new_curve_keys().public},
    ],
    ids=["another's key", "a key of low order", "another connection", "another server"],
)
def test_a_key_that_is_not_proved_for_this_connection_is_refused(lie):
    client = Client()
    client.say(GREETING + client.hello())
    with pytest.raises(ProtocolViolation):
        client.say(client.initiate(**lie(client)))
    assert client.server.key == ""


def test_a_key_that_is_not_admitted_is_told_so():
    client = Client(admits=lambda key: False)
    with pytest.raises(ProtocolViolation):
        client.say(client.after(2))
    assert (client.replies[-1][2:], client.server.key) == (b"\x05ERROR\x03400", "")


def test_a_recorded_message_or_handshake_cannot_be_played_again():
    client = Client()
    hello = client.after(1)
    client.say(hello)
    initiate = client.initiate()
    message = client.message(b"\0once")
    assert client.say(initiate + message) == [b"once"]
    with pytest.raises(ProtocolViolation):
        client.say(message)
    other = CurveServer(client.theirs, LIMIT, lambda key: True, lambda data: None)
    with pytest.raises(ProtocolViolation):
        list(other.receive(GREETING + hello + initiate))


def test_a_ping_is_answered_with_its_context():
    client = Client()
    client.after(3)
    assert client.say(client.message(b"\x02\x04PING\0\0context")) == []
    nonce, box = client.replies[-1][10:18], client.replies[-1][18:]
    opened = crypto_box_open(box, b"CurveZMQMESSAGES" + nonce, client.temporary, client.secret)
    assert opened == b"\x02\x04PONGcontext"


@pytest.mark.parametrize("steps", [1, 2, 3])
def test_a_long_frame_is_refused_by_its_header(steps):
    client = Client()
    client.after(steps)
    with pytest.raises(ProtocolViolation, match="too long"):
        client.say(b"\x02" + (LIMIT + 1).to_bytes(8, "big"))


@settings(max_examples=300, deadline=None)
@given(st.integers(0, 3), st.integers(0, 300), st.integers(0, 300), st.binary(max_size=40))
def test_spliced_bytes_cause_no_other_error_and_no_other_message(steps, start, length, noise):
    client = Client()
    good = client.after(steps)
    body = good[9:] if steps else good
    body = body[:start] + noise + body[start + length :]
    try:
        heard = client.say(frame(body) if steps else body + b"\0")
    except ProtocolViolation:
        heard = []
    assert heard in ([], [b"data"])


@settings(deadline=None)
@given(st.binary(max_size=60), st.binary(max_size=30))
def test_whatever_is_properly_encrypted_causes_no_other_error(metadata, said):
    client = Client()
    client.say(GREETING + client.hello())
    client.say(client.initiate(metadata=metadata))
    try:
        heard = client.say(client.message(said))
    except ProtocolViolation:
        assert said[:1] not in (b"\0", b"\x02")
    else:
        assert heard == ([] if said[0] else [said[1:]])
