"""Delay and drop packets in a network namespace. Requires CAP_NET_ADMIN and Linux 5.12 or newer.

Each line on stdin is a JSON list of rules that replaces the previous rules. The response is one line with the
measurements for each rule. A rule has a `chain` (input or output), a `peer` address (empty matches any address) and a
`condition` (null lets packets pass). The first matching rule applies.

The kernel queues matching packets (NFQUEUE) and this program accepts or drops them, so the image needs neither netem
nor any other tool. This process owns the nftables table, so the kernel deletes the table when the process exits.
"""

from __future__ import annotations

import contextlib
import json
import os
import random
import select
import socket
import struct
import sys
import time
from collections import deque
from typing import Any

NETLINK_NETFILTER, SOL_NETLINK, NO_ENOBUFS, SO_RCVBUFFORCE = 12, 270, 5, 33
REQUEST, ACK, CREATE, APPEND, NESTED = 0x1, 0x4, 0x400, 0x800, 0x8000
BATCH_BEGIN, BATCH_END, TABLES = 16, 17, 10
NEW_TABLE, NEW_CHAIN, NEW_RULE, DELETE_RULES = 0xA00, 0xA03, 0xA06, 0xA08
PACKET, VERDICT, CONFIGURE = 0x300, 0x301, 0x302
DROP, ACCEPT = 0, 1
OWNED, BYPASS, LOOPBACK_INDEX, REGISTER = 2, 1, 1, 1
# chain -> (netfilter hook, interface meta key, offset of the peer address in the IP header)
CHAINS = {"input": (1, 4, 12), "output": (3, 5, 16)}
MAX_QUEUED_PACKETS = 1 << 16  # per queue


def encode_attribute(kind: int, value: bytes | str | int) -> bytes:
    if isinstance(value, str):
        value = value.encode() + b"\0"
    elif isinstance(value, int):
        value = struct.pack(">I", value)
    return struct.pack("HH", 4 + len(value), kind) + value + bytes(-len(value) % 4)


def encode_attributes(*values: bytes | str | int) -> bytes:
    """Encode the values as netlink attributes, numbered from 1."""
    return b"".join(encode_attribute(kind, value) for kind, value in enumerate(values, 1))


def encode_message(kind: int, body: bytes = b"", flags: int = 0, resource: int = 0) -> bytes:
    head = struct.pack("IHHII", 20 + len(body), kind, REQUEST | flags, 0, 0)
    return head + struct.pack(">BBH", socket.AF_INET, 0, resource) + body


def encode_expression(name: str, data: bytes) -> bytes:
    return encode_attribute(1 | NESTED, encode_attribute(1, name) + encode_attribute(2 | NESTED, data))


def equals_expression(value: bytes) -> bytes:
    return encode_expression(
        "cmp", encode_attributes(REGISTER, 0) + encode_attribute(3 | NESTED, encode_attributes(value))
    )


def accept_expression() -> bytes:
    return encode_expression(
        "immediate",
        encode_attributes(0) + encode_attribute(2 | NESTED, encode_attribute(2 | NESTED, encode_attributes(ACCEPT))),
    )


def queue_expression(number: int, *, is_native: bool) -> bytes:
    """Encode an expression that sends packets to a queue.

    A kernel may support the native nftables expression, the iptables NFQUEUE target, or both.
    """
    if is_native:
        return encode_expression(
            "queue", encode_attributes(*(struct.pack(">H", value) for value in (number, 1, BYPASS)))
        )
    return encode_expression("target", encode_attributes("NFQUEUE", 3, struct.pack("HHHxx", number, 1, BYPASS)))


def open_netlink() -> socket.socket:
    return socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, NETLINK_NETFILTER)


def raise_netlink_errors(link: socket.socket) -> None:
    """Raise OSError if any request just sent has failed.

    The kernel replies synchronously, so there is no need to wait.
    """
    errors = []
    with contextlib.suppress(BlockingIOError):
        while True:
            errors.append(-struct.unpack_from("i", link.recv(1 << 16, socket.MSG_DONTWAIT), 16)[0])
    for error in filter(None, errors):
        raise OSError(error, os.strerror(error))


class NftTable:
    """The nftables table that holds this process's rules."""

    def __init__(self) -> None:
        self._link = open_netlink()
        self._name = f"drillyard-{os.urandom(4).hex()}"
        chains = (
            encode_attributes(self._name)
            + encode_attribute(3, name)
            + encode_attribute(4 | NESTED, encode_attributes(hook, 0))
            + encode_attribute(7, "filter")
            for name, (hook, _, _) in CHAINS.items()
        )
        table = encode_message(NEW_TABLE, encode_attributes(self._name, OWNED), CREATE)
        self._commit(table, *(encode_message(NEW_CHAIN, chain, CREATE) for chain in chains))

    def _commit(self, *changes: bytes) -> None:
        """Apply the changes atomically."""
        begin, end = (encode_message(kind, resource=TABLES) for kind in (BATCH_BEGIN, BATCH_END))
        self._link.send(b"".join((begin, *changes, end)))
        raise_netlink_errors(self._link)

    def replace(self, rules: list[tuple[str, str, int | None]]) -> None:
        """Replace all rules. Each rule is a (chain, peer, queue number) tuple."""
        try:
            self._replace(rules, is_native=False)
        except FileNotFoundError:
            self._replace(rules, is_native=True)

    def _replace(self, rules: list[tuple[str, str, int | None]], *, is_native: bool) -> None:
        made = [
            (
                chain,
                encode_expression("meta", encode_attributes(REGISTER, key))
                + equals_expression(struct.pack("I", LOOPBACK_INDEX))
                + accept_expression(),
            )
            for chain, (_, key, _) in CHAINS.items()
        ]
        for chain, peer, number in rules:
            address = encode_expression("payload", encode_attributes(REGISTER, 1, CHAINS[chain][2], 4))
            match = address + equals_expression(socket.inet_aton(peer)) if peer else b""
            made.append(
                (
                    chain,
                    match + (accept_expression() if number is None else queue_expression(number, is_native=is_native)),
                )
            )
        bodies = (encode_attributes(self._name, chain) + encode_attribute(4 | NESTED, steps) for chain, steps in made)
        added = (encode_message(NEW_RULE, body, CREATE | APPEND) for body in bodies)
        self._commit(encode_message(DELETE_RULES, encode_attributes(self._name)), *added)


class PacketQueue:
    """The FIFO queue of packets that match one rule. The packets stay in the kernel, and only their IDs are read."""

    def __init__(self, number: int) -> None:
        self.number = number
        self.condition: dict[str, Any] = {}
        self.measure = {"longest_wait_ms": 0.0, "packets": 0, "lost": 0}
        self.held: deque[tuple[float, float, bytes]] = deque()  # release time, arrival time, packet ID
        self._link = open_netlink()
        self._link.setsockopt(SOL_NETLINK, NO_ENOBUFS, 1)
        with contextlib.suppress(PermissionError):  # not permitted under a rootless Docker daemon
            self._link.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 8 << 20)
        bind, ids_only = struct.pack(">BxH", 1, 0), struct.pack(">IB", 0, 1)
        self._link.send(encode_message(CONFIGURE, encode_attributes(bind, ids_only, MAX_QUEUED_PACKETS), ACK, number))
        raise_netlink_errors(self._link)

    def fileno(self) -> int:
        return self._link.fileno()

    def set_condition(self, condition: dict[str, Any]) -> None:
        if condition != self.condition:
            self.release(float("inf"))
            self.condition, self.measure = condition, dict.fromkeys(self.measure, 0)

    def receive(self) -> None:
        data, now = self._link.recv(4096), time.monotonic()
        if struct.unpack_from("H", data, 4)[0] != PACKET:
            return
        condition, packet = self.condition, data[24:28]
        loss, jitter = random.random(), random.random()  # noqa: S311  # not a secret
        self.measure["packets"] += 1
        if condition.get("is_cut") or loss < condition.get("loss", 0):
            self.measure["lost"] += 1
            self._send_verdict(packet, DROP)
        else:
            late_ms = condition.get("delay_ms", 0) + jitter * condition.get("jitter_ms", 0)
            self.held.append((now + late_ms / 1000, now, packet))

    def release(self, until: float) -> None:
        while self.held and self.held[0][0] <= until:
            _, came, packet = self.held.popleft()
            self.measure["longest_wait_ms"] = max(self.measure["longest_wait_ms"], (time.monotonic() - came) * 1000)
            self._send_verdict(packet, ACCEPT)

    def _send_verdict(self, packet: bytes, verdict: int) -> None:
        self._link.send(
            encode_message(VERDICT, encode_attribute(2, struct.pack(">I", verdict) + packet), resource=self.number)
        )


class TrafficShaper:
    def __init__(self) -> None:
        self._table = NftTable()
        self._rules: list[dict[str, Any]] = []
        self._queues: dict[tuple[str, str], PacketQueue] = {}

    def apply_rules(self, rules: list[dict[str, Any]]) -> list[dict[str, float] | None]:
        conditions = {(rule["chain"], rule["peer"]): rule["condition"] for rule in rules}
        if rules != self._rules:
            for key, condition in conditions.items():
                if condition and key not in self._queues:
                    self._queues[key] = PacketQueue(len(self._queues))
            self._table.replace([(*key, self._queues[key].number if one else None) for key, one in conditions.items()])
            for key, queue in self._queues.items():
                queue.set_condition(conditions.get(key) or {})
            self._rules = rules
        return [self._queues[key].measure if condition else None for key, condition in conditions.items()]

    def serve(self) -> None:
        """Process rules and packets until stdin closes. The client must wait for each response before sending more."""
        while True:
            queues = list(self._queues.values())
            due = min((queue.held[0][0] for queue in queues if queue.held), default=None)
            sources: list[Any] = [sys.stdin, *queues]
            for ready in select.select(sources, [], [], None if due is None else max(0, due - time.monotonic()))[0]:
                if ready is not sys.stdin:
                    ready.receive()
                elif line := sys.stdin.readline():
                    print("answer", json.dumps(self.apply_rules(json.loads(line))), flush=True)
                else:
                    self.apply_rules([])
                    return
            for queue in queues:
                queue.release(time.monotonic())


if __name__ == "__main__":
    try:
        shaper = TrafficShaper()
        print("ready", flush=True)
        shaper.serve()
    except OSError as refusal:
        sys.exit(f"cannot create a process-owned nftables table or a packet queue: {refusal}")
