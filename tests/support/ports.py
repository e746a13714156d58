"""Allocates ports for servers that tests start directly.

The range is below both the ephemeral ports and the ports that `up` uses, so a restarted member finds its port still
free. A test process never returns the same port twice. It reserves its most recent ports against parallel test
processes by binding the same number on UDP, which no member uses.
"""

from __future__ import annotations

import random
import socket
from collections import deque

RANGE = range(10_000, 20_000)
RECORDED = range(15_400, 15_406)  # the PD members of a released sample cluster cannot move to other ports
HELD = 400  # reservations to keep; older ports are either in use by now or never will be

_given: set[int] = set()
_held: deque[socket.socket] = deque()


def free_port() -> int:
    chance = random.Random()  # the global generator may be seeded identically in two processes
    while True:
        port = chance.choice(RANGE)
        if port not in _given and port not in RECORDED and _take(port):
            _given.add(port)
            return port


def free_ports(count: int) -> list[int]:
    return [free_port() for _ in range(count)]


def _take(port: int) -> bool:
    hold = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    try:
        hold.bind(("127.0.0.1", port))
        with socket.socket() as probe:
            probe.bind(("0.0.0.0", port))
    except OSError:
        hold.close()
        return False
    _held.append(hold)
    if len(_held) > HELD:
        _held.popleft().close()
    return True
