"""The real servers' words for the emulator's own log messages.

Each rule has a pattern for a line's message and fields, and their replacement. The first match wins, and an empty
replacement drops the line. The causes in `health/causes/` must recognise both wordings.
"""

from __future__ import annotations

import re
from collections.abc import Callable

from drillyard.model.topology import Role

Replacement = str | Callable[[re.Match[str]], str]

_REST = r'((?:[^"\\]|\\.)*)"\]'  # the rest of a quoted message
_DROPPED: tuple[tuple[str, Replacement], ...] = (
    (r'\["(?:settings without effect|data directory upgraded|suppressed log lines)', ""),
    (r".* \[stack=", ""),
)
_TIKV_RULES: tuple[tuple[str, Replacement], ...] = (
    *_DROPPED,
    (r'\["Release Version"\] \[version=(.*)\]', r'["Release Version:   \1"]'),
    (r"\[Edition\]", '["Edition:           Community"]'),
    (r'\["Git Commit Hash"\] \[hash=(.*)\]', r'["Git Commit Hash:   \1"]'),
    (r'\["received signal to exit"\]', '["receive signal 15, stopping server..."]'),
    (r"\[stopped\]", '["Storage stopped."]'),
    (r'\["config changed, until.*?\] (.*)', r'["all config change dispatched"] \1'),
    (r'(\["cluster is already bootstrapped"\] \S+)', r"\1"),
    (
        r'\["slow fdatasync"\] \[took=([\d.]+)s\]',
        lambda found: f'["async write too slow, write_raft: {found[1]}s"] [takes={round(float(found[1]) * 1000)}]',
    ),
    (
        r'\["the event loop ran late"\] \[seconds=([\d.]+)\]',
        lambda found: f'["handle 1 peer messages (\\"Tick\\", 1)"] [takes={round(float(found[1]) * 1000)}]',
    ),
    (r'\["cannot listen on (\S+): ' + _REST, r'["failed to build server: Grpc(BindFail(\\"\1\\")): \2"]'),
    (
        r'\["PD rejected this store: store \d+ is a tombstone',
        r'["failed to start node: StoreTombstone(\\"store is tombstone\\")"]',
    ),
    (
        r'\["PD rejected this store: ' + _REST,
        r'["failed to start node: Other(\\"[components/pd_client/src/util.rs:952]: \1\\")"]',
    ),
    (
        r'\["(cluster ID mismatch, local \d+ != remote \d+)',
        r'["failed to bootstrap node id: \1, you are trying to connect to another cluster, please reconnect to the '
        r'correct PD"]',
    ),
    (r'\["\S+ cannot be opened \(.*?\): (?=Corruption|IO error)' + _REST, r'["failed to create kv engine: \1"]'),
    (r'\["storage failed .*?\): (?=Corruption|IO error)' + _REST, r'["rocksdb background error. db: kv, error: \1"]'),
    (r'\["(\S+) is not empty and is not an emulated', r'["failed to create kv engine: \1 has unknown contents"]'),
    (r'\["the member crashed"\]', '["internal error: entered unreachable code"] [backtrace=""]'),
)
_PD_RULES: tuple[tuple[str, Replacement], ...] = (
    *_DROPPED,
    (r'\["the event loop ran late"\]', ""),
    (
        r"\[PD\] \[release_version=(\S+)\] \S+ \[git_hash=(\S+)\]",
        r"[PD] [release-version=\1] [edition=Community] [git-hash=\2]",
    ),
    (r'\["received signal to exit"\]', '["got signal to exit"] [signal=terminated]'),
    (r"\[stopped\]", '["close server"]'),
    (r'\["the member crashed"\]', '[panic] [recover="internal error"]'),
)
# PD logs every error that stops it under one message.
_PD_FAILURES: tuple[tuple[str, Replacement], ...] = (
    (
        r"cannot listen on (\S+): (.*)",
        lambda found: f"[PD:etcd:ErrStartEtcd]listen tcp {found[1]}: bind: {found[2].lower()}",
    ),
    (
        r"member \S+ \((\d+)\) has already been part of this cluster",
        lambda found: f"[PD:etcd:ErrStartEtcd]member {int(found[1]):x} has already been bootstrapped",
    ),
    (r"(\S+) is not empty and is not an emulated", r"[PD:etcd:ErrStartEtcd]\1 has unknown contents"),
)
# These two tables are for the console output of a server that rejects its configuration.
_PROBLEM = r"invalid configuration: (\S+): (?:line (\d+): )?"
_CONFIG_ERRORS: dict[Role, tuple[tuple[str, Replacement], ...]] = {
    Role.TIKV: (
        (_PROBLEM + r"unknown key ([^\s,]+)", r"unknown configuration options: \3"),
        (
            _PROBLEM + r"(\S+): (.*) is invalid, ",
            r"invalid auto generated configuration file \1, err invalid value: \4 for key `\3`",
        ),
        (r"(?:invalid configuration: )?(.*)", r"invalid configuration: \1"),
    ),
    Role.PD: (
        (_PROBLEM + r"unknown key ([^\s,]+)", r"toml: undefined item: \3"),
        (_PROBLEM + r"(\S+): (.*) is invalid, ", r'toml: (last key "\3"): invalid value \4'),
        (r"(?:invalid configuration: )?(.*)", r"invalid configuration: \1"),
    ),
}
_ADVICE_FIELD = re.compile(r' \[fix=(?:"(?:[^"\\]|\\.)*"|[^\]]*)\]')
_QUOTED_MESSAGE = re.compile(r'\["' + _REST)
_GRPC_ERROR = re.compile(r'="(UNAVAILABLE|DEADLINE_EXCEEDED): ((?:[^"\\]|\\.)*)"')
_GRPC_CODES = {"UNAVAILABLE": 14, "DEADLINE_EXCEEDED": 4}


def reword_event(role: Role, level: str, event: str) -> str:
    """Reword a line's message and fields. Return "" if a real server would not log the line."""
    event = _ADVICE_FIELD.sub("", event)
    reworded = _apply_first(_PD_RULES if role is Role.PD else _TIKV_RULES, event)
    if role is Role.TIKV:
        return _GRPC_ERROR.sub(_format_grpc_error, reworded)
    if level == "FATAL" and reworded == event and (message := _QUOTED_MESSAGE.match(event)):
        return f'["run server failed"] [error="{_apply_first(_PD_FAILURES, _without_advice(message[1]))}"]'
    return reworded


def reword_config_error(role: Role, line: str) -> str:
    return _apply_first(_CONFIG_ERRORS[role], _without_advice(line.removeprefix("pd-server: ")))


def _without_advice(error: str) -> str:
    """The emulator's errors have the form "cause; fix"."""
    return error.partition("; ")[0]


def _apply_first(rules: tuple[tuple[str, Replacement], ...], text: str) -> str:
    for pattern, replacement in rules:
        if found := re.match(pattern, text):
            return replacement(found) if callable(replacement) else found.expand(replacement)
    return text


def _format_grpc_error(found: re.Match[str]) -> str:
    status = f'code: {_GRPC_CODES[found[1]]}-{found[1]}, message: \\"{found[2]}\\", details: []'
    return f'="RpcFailure(RpcStatus {{ {status} }})"'
