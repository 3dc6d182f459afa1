"""Which system user is behind a connection is the system's word, not the client's."""

import os
import pwd
import socket

from mesh.runtime.local_server.unix_socket import name_of_user, user_behind


def test_the_system_says_who_connected() -> None:
    here, there = socket.socketpair()
    with here, there:
        assert user_behind(here) == os.geteuid()


def test_a_user_has_the_name_that_the_system_knows() -> None:
    known = pwd.getpwall()[0]
    assert pwd.getpwnam(name_of_user(known.pw_uid)).pw_uid == known.pw_uid


def test_a_user_without_a_name_is_a_number() -> None:
    taken = {each.pw_uid for each in pwd.getpwall()}
    free = next(number for number in range(60_000, 70_000) if number not in taken)
    assert name_of_user(free) == str(free)
