"""The Raft implementation that the emulated PD and the emulated TiKV regions share.

This package does no I/O. Start reading at the `core` module. The `types` module defines the messages and other data
types.
"""

from __future__ import annotations

from drillyard.emulator.raft.configuration import all_voters, is_joint, members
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
    RaftInvariantError,
    RaftNotLeader,
    RaftOptions,
    RaftRole,
    ReadState,
    Ready,
    RestoredRaftState,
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
    "Raft",
    "RaftInvariantError",
    "RaftNotLeader",
    "RaftOptions",
    "RaftRole",
    "ReadState",
    "Ready",
    "RestoredRaftState",
    "SnapshotMeta",
    "all_voters",
    "is_joint",
    "members",
]
