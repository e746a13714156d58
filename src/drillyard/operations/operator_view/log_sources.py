"""The source locations that real servers print in a log line, in place of the emulator's Python files."""

from __future__ import annotations

import re
import zlib

from drillyard.model.topology import Role

# The start of a message -> its location, as recorded from TiKV 8.1.0 and PD 8.1.
_RECORDED = {
    Role.TIKV: {
        "connection aborted": "raft_client.rs:585",
        "connection abort": "raft_client.rs:904",
        "connection established": "raft_client.rs:873",
        "resolve store address ok": "raft_client.rs:830",
        "server: new connection": "raft_client.rs:699",
        "wait connect timeout": "raft_client.rs:860",
        "broadcasting unreachable": "store.rs:3255",
        "subchannel": "<unknown>",
        "ipv4:": "<unknown>",
        "starting a new election": "raft.rs:1556",
        "became follower": "raft.rs:1151",
        "became candidate": "raft.rs:1175",
        "became pre-candidate": "raft.rs:1201",
        "became leader": "raft.rs:1259",
        "broadcasting vote request": "raft.rs:1321",
        "received a message with higher term": "raft.rs:1386",
        "received votes response": "raft.rs:2240",
        "stepped down": "raft.rs:2041",
        "[logterm:": "raft.rs:1605",
        "check leader failed": "advance.rs:414",
        "report min resolved_ts failed": "pd.rs:1773",
        "store heartbeat failed": "pd.rs:1341",
        "failed to send heartbeat": "client.rs:655",
        "failed to update PD client": "client.rs:155",
        "TSO stream is closed": "client.rs:153",
        "request failed, retry": "util.rs:497",
        "connecting to PD endpoint": "util.rs:639",
        "connect failed": "util.rs:721",
        "disk usage": "server.rs:1442",
        "leader missing longer": "peer.rs:6597",
        "receive signal": "signal_handler.rs:33",
        "Storage stopped": "mod.rs:258",
        "failed to start node": "server.rs:1004",
    },
    Role.PD: {
        "Welcome to": "versioninfo.go:98",
        "PD config": "server.go:255",
        "established TCP streaming": "stream.go:277",
        "lost TCP streaming": "stream.go:436",
        "peer became inactive": "peer_status.go:68",
        "prober detected": "probing_status.go:70",
        "got signal to exit": "main.go:286",
        "run server failed": "main.go:282",
    },
}
# Words in any other message -> the file that such messages come from. The first match wins.
_FILES = {
    Role.TIKV: (
        ("Welcome to|Version|Edition|Commit Hash", "lib.rs"),
        ("async write", "write.rs"),
        ("MsgTimeoutNow", "raft.rs"),
        ("resolve store|raft messages", "raft_client.rs"),
        (r"\bPD\b|pd client|request failed", "util.rs"),
        ("try to|heartbeat|scheduling", "pd.rs"),
        ("snapshot", "snap.rs"),
        ("garbage|safe point|destroy range", "gc_worker.rs"),
        ("peer|region|split|Unsafe recovery", "peer.rs"),
        ("", "server.rs"),
    ),
    Role.PD: (
        ("^PD$", "versioninfo.go"),
        ("^raft.node", "node.go"),
        ("^[0-9a-f]{8,16} ", "raft.go"),
        ("^peer became", "peer_status.go"),
        ("operator|schedule command", "operator_controller.go"),
        ("timestamp|clock offset|system time", "tso.go"),
        ("idAllocator", "id.go"),
        ("audit log", "audit.go"),
        ("fdatasync", "wal.go"),
        ("defragment", "backend.go"),
        ("Unsafe recovery", "unsafe_recovery_controller.go"),
        ("store|region", "cluster.go"),
        ("", "server.go"),
    ),
}
_NUMBERS = re.compile(r"\b[0-9a-f]{8,}\b|\d+")


def source_location(role: Role, message: str) -> str:
    """Return the location for a message. Where none was recorded, the line number is made up, but always the same."""
    for start, location in _RECORDED[role].items():
        if message.startswith(start):
            return location
    file = next(file for words, file in _FILES[role] if re.search(words, message))
    return f"{file}:{40 + zlib.crc32(_NUMBERS.sub('', message).encode()) % 400}"
