#!/bin/sh
# Calls a skill and prints the outcome as JSON. Usage: call.sh SOCKET SKILL '{"name": "value"}'
#
# CONNECT is a command that connects a pipe to a Unix socket, and passes on the end of the input.
# It defaults to OpenBSD's nc. To use socat, edit the last line to run
# socat -t 3600 - "UNIX-CONNECT:$1" instead.
set -eu

{
    printf '%s\n' '{"type":"hello","role":"client","name":"call.sh"}'
    printf '{"type":"submit","request":1,"skill":"%s","inputs":[%s]}\n' "$2" "$3"
} | ${CONNECT:-nc -N -U} "$1" | grep -E '"type":"(settled|refused)"'
