"""The Raft implementation that the emulated PD and the emulated TiKV regions share.

This package does no I/O. Start reading at the `core` module. The `types` module defines the messages and other data
types.
"""

from __future__ import annotations

from drillyard.emulator.raft.configuration import electors, is_joint, members
from drillyard.emulator.raft.core import Raft
from drillyard.emulator.raft.progress import Progress, ProgressState
from drillyard.emulator.raft.types import (
    ChangeKind,
    Configuration,
    ConfigurationChange,
    HardState,
    LogEntry,
    MemberChange,
    Message,
    MessageKind,
    ProposalDropped,
    ProtocolBroken,
    RaftNotLeader,
    RaftOptions,
    RaftRole,
    ReadState,
    Ready,
    Restored,
    SnapshotMeta,
)

__all__ = [
    "ChangeKind",
    "Configuration",
    "ConfigurationChange",
    "HardState",
    "LogEntry",
    "MemberChange",
    "Message",
    "MessageKind",
    "Progress",
    "ProgressState",
    "ProposalDropped",
    "ProtocolBroken",
    "Raft",
    "RaftNotLeader",
    "RaftOptions",
    "RaftRole",
    "ReadState",
    "Ready",
    "Restored",
    "SnapshotMeta",
    "electors",
    "is_joint",
    "members",
]
