"""The messages of a backup. They change only with a new protocol version."""

from protocols.backups import BackupReply, BackupRequest
from protocols.tasks.handlers.leader_check import ConfirmedLeader, ConfirmLeader
from protocols.wire import encode


def test_the_layouts_are_frozen():
    request = BackupRequest(number=1, cut=2, action="read", offset=3, blob=b"b")
    assert encode(request) == b"\x96\xafbackups.request\x01\x02\xa4read\x03\xc4\x01b"
    reply = BackupReply(number=1, body=b"b", refusal="r", message="m")
    assert encode(reply) == b"\x95\xadbackups.reply\x01\xc4\x01b\xa1r\xa1m"
    assert encode(ConfirmLeader()) == b"\x91\xaeleader.confirm"
    assert encode(ConfirmedLeader(peer=b"p")) == b"\x91\xc4\x01p"
