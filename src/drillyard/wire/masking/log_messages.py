"""The words of TiKV and PD 8.1.0 for the emulator's own log messages.

Each rule has a pattern for a line's message and fields, and their replacement. The first match wins, and an empty
replacement drops the line. The causes in `health/causes/` must recognise both wordings.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable

Replacement = str | Callable[[re.Match[str]], str]

_REST = r'((?:[^"\\]|\\.)*)"\]'  # the rest of a quoted message
_VALUE = r'"?((?:[^"\\]|\\.)*?)"?\]'  # the rest of a field, without its quotes
_GRPC_CODES = {"UNAVAILABLE": 14, "DEADLINE_EXCEEDED": 4}


def _quote(text: str) -> str:
    return json.dumps(text, ensure_ascii=False)


def _format_config(message: str, config: object) -> str:
    return f'["{message}"] [config={_quote(json.dumps(config, ensure_ascii=False, separators=(",", ":")))}]'


_DROPPED: tuple[tuple[str, Replacement], ...] = (
    (r'\["(?:settings without effect|data directory upgraded|suppressed log lines)', ""),
    (r".* \[stack=", ""),
)
_TIKV_RULES: tuple[tuple[str, Replacement], ...] = (
    *_DROPPED,
    (r'\["(?:alloc store id|not splitting)"', ""),  # TiKV logs these at the debug level
    (r'\["Release Version"\] \[version=(.*)\]', r'["Release Version:   \1"]'),
    (r"\[Edition\]", '["Edition:           Community"]'),
    (r'\["Git Commit Hash"\] \[hash=(.*)\]', r'["Git Commit Hash:   \1"]'),
    (
        rf'\["using config"\] \[data_dir={_VALUE} \[pd={_VALUE}',
        lambda found: _format_config(
            "using config", {"storage": {"data-dir": found[1]}, "pd": {"endpoints": found[2].split(",")}}
        ),
    ),
    (
        r'\["put store to PD"\] \[store_id=(\d+)\] \[address=' + _VALUE,
        r'["put store to PD"] [store="id: \1 address: \\"\2\\""]',
    ),
    (r'\["received signal to exit"\]', '["receive signal 15, stopping server..."]'),
    (r"\[stopped\]", '["Storage stopped."]'),
    (r'\["config changed, until.*?\] (.*)', r'["all config change had been dispatched"] \1'),
    (r'(\["(?:cluster is already bootstrapped|bootstrap cluster ok)"\] \S+)', r"\1"),
    (r'\["snapshot sent"\] (\S+)', r'["sent snapshot"] \1'),
    (r'\["snapshot installed"\] (\S+)', r'["apply new data"] \1'),
    (r'\["failed to send snapshot"\] (\S+) \S+ (.*)', r'["failed to send snap"] \1 \2'),
    (r'\["try to split region"\] (\S+)', r'["try to split"] \1'),
    (r"\[splitting\] (\S+)", r'["on split"] \1'),
    (r'\["region (\d+): peer (\d+) is destroyed', r'["starts destroy"] [peer_id=\2] [region_id=\1]'),
    (r'\["failed to get safe point"\] (.*)', r'["failed to get safe point from pd"] \1'),
    (r'\["unsafe destroy range"\] (.*)', r'["unsafe destroy range started"] \1'),
    (
        r'\["check leader failed"\] (\S+) \[error="(UNAVAILABLE|DEADLINE_EXCEEDED): ' + _REST,
        lambda found: (
            f'["check leader failed"] {found[1]} '
            f'[error="\\"[rpc failed] RpcFailure: {_GRPC_CODES[found[2]]}-{found[2]} {found[3]}\\""]'
        ),
    ),
    (
        r'\["slow fdatasync"\] \[took=([\d.]+)s\]',
        lambda found: (
            f'["async write too slow, write_kv: 0s, write_raft: {found[1]}s, send: 0s, callback: 0s '
            f'thread: store-writer-0"] [takes={round(float(found[1]) * 1000)}]'
        ),
    ),
    (
        r'\["the event loop ran late"\] \[seconds=([\d.]+)\]',
        lambda found: f'["handle 1 peer messages (\\"Tick\\", 1)"] [takes={round(float(found[1]) * 1000)}]',
    ),
    # TiKV's message ends before the reason, which the diagnosis needs.
    (r'\["cannot listen on (\S+):(\d+): ' + _REST, r'["failed to build server: Grpc(BindFail(\\"\1\\", \2)): \3"]'),
    (
        r'\["PD rejected this store: store \d+ is a tombstone',
        r'["failed to start node: StoreTombstone(\\"store is tombstone\\")"]',
    ),
    (
        r'\["PD rejected this store: ' + _REST,
        lambda found: (
            f'["failed to start node: Other(\\"[components/pd_client/src/util.rs:952]: {_quote(found[1])[1:-1]}\\")"]'
        ),
    ),
    (
        r'\["(cluster ID mismatch, local \d+ != remote \d+)',
        r'["failed to bootstrap node id: \\"[src/server/node.rs:259]: \1, you are trying to connect to another '
        r'cluster, please reconnect to the correct PD\\""]',
    ),
    (
        r'\["\S+ cannot be opened \(.*?\): (?=Corruption|IO error)' + _REST,
        r'["failed to create kv engine: Storage Engine Status { code: IoError, sub_code: None, sev: NoError, '
        r'state: \\"\1\\" }"]',
    ),
    (
        r'\["storage failed .*?\): (?=Corruption|IO error)' + _REST,
        r'["rocksdb background error. db: kv, reason: flush, error: \1"]',
    ),
    (r'\["(\S+) is not empty and is not an emulated', r'["failed to create kv engine: \1 has unknown contents"]'),
    (r'\["the member crashed"\]', '["internal error: entered unreachable code"] [backtrace=""]'),
)
_PD_RULES: tuple[tuple[str, Replacement], ...] = (
    *_DROPPED,
    (r'\["the event loop ran late"\]', ""),
    (r"\[PD\] \[release_version=(\S+)\]", r"[PD] [release-version=\1]"),
    (
        rf'\["PD config"\] \[name={_VALUE} \[initial_cluster={_VALUE} \[data_dir={_VALUE}$',
        lambda found: _format_config(
            "PD config", {"name": found[1], "data-dir": found[3], "initial-cluster": found[2]}
        ),
    ),
    (r'\["server is started"\]', ""),
    (r'\["store is up"\] (.*)', r'["store has changed to serving"] \1'),
    (
        r'\["adding a member"\] .*\[member_id=(\d+)\] \[peer_urls=' + _VALUE,
        lambda found: f'["added member"] [added-peer-id={int(found[1]):x}] [added-peer-peer-urls="[{found[2]}]"]',
    ),
    (
        r'\["removing a member"\] \[member_id=(\d+)',
        lambda found: f'["removed member"] [removed-remote-peer-id={int(found[1]):x}]',
    ),
    (r'\["transfer leader to a member of higher priority"\] (.*)', r'["transfer etcd leader"] \1'),
    (r'\["received signal to exit"\]', '["got signal to exit"] [signal=terminated]'),
    (r"\[stopped\]", '["close server"]'),
    (r'\["the member crashed"\]', '[panic] [recover="internal error"]'),
)
# PD logs the errors that stop it under one message. It prints an error of etcd twice.
_PD_FAILURES: tuple[tuple[str, Replacement], ...] = (
    (
        r"cannot listen on (\S+): (.*)",
        lambda found: _format_etcd_error(f"listen tcp {found[1]}: bind: {found[2].lower()}"),
    ),
    (
        r"member \S+ \((\d+)\) has already been part of this cluster",
        lambda found: _format_etcd_error(f"member {int(found[1]):x} has already been bootstrapped"),
    ),
    (
        r"(\S+) is not empty and is not an emulated",
        lambda found: _format_etcd_error(f"{found[1]} has unknown contents"),
    ),
)
# These two tables are for the console output of a server that rejects its configuration.
_PROBLEM = r"invalid configuration: (\S+): (?:line (\d+): )?"
_CONFIG_ERRORS: dict[str, tuple[tuple[str, Replacement], ...]] = {
    "tikv": (
        (_PROBLEM + r"unknown key ([^\s,]+)", r"unknown configuration options: \3"),
        (
            _PROBLEM + r"(\S+): (.*) is invalid, ",
            r"invalid auto generated configuration file \1, err invalid value: \4 for key `\3`",
        ),
        (r"(?:invalid configuration: )?(.*)", r"failed to validate config: invalid configuration: \1"),
    ),
    "pd": (
        (_PROBLEM + r"unknown key ([^\s,]+)", r"Config contains undefined item: \3"),
        # PD 8.1.0 does not name the key. This is the form of later versions of its TOML library.
        (_PROBLEM + r"(\S+): (.*) is invalid, ", r'toml: (last key "\3"): invalid value \4'),
        (r"(?:invalid configuration: )?(.*)", r"invalid configuration: \1"),
    ),
}
_ADVICE_FIELD = re.compile(r' \[fix=(?:"(?:[^"\\]|\\.)*"|[^\]]*)\]')
_QUOTED_MESSAGE = re.compile(r'\["' + _REST)
_GRPC_ERROR = re.compile(r'\[(\w+)="(UNAVAILABLE|DEADLINE_EXCEEDED): ((?:[^"\\]|\\.)*)"')
_GRPC_MESSAGES = {"connection lost": "Socket closed"}
_GRPC_WRAPPERS = {"receiver_err": "Some(RpcFailure({}))", "sink_error": "Some(RpcFinished(Some({})))"}
_PD_FIELD = re.compile(r" \[(region|store)_(id|address)=")


def reword_event(role: str, level: str, event: str) -> str:
    """Reword a line's message and fields. Return "" if a real server would not log the line."""
    event = _ADVICE_FIELD.sub("", event)
    reworded = _apply_first(_PD_RULES if role == "pd" else _TIKV_RULES, event)
    if role == "tikv":
        return _GRPC_ERROR.sub(_format_grpc_error, reworded)
    if level == "FATAL" and reworded == event and (message := _QUOTED_MESSAGE.match(event)):
        return f'["run server failed"] [error="{_apply_first(_PD_FAILURES, _without_advice(message[1]))}"]'
    return _PD_FIELD.sub(r" [\1-\2=", reworded)


def reword_config_error(role: str, line: str) -> str:
    return _apply_first(_CONFIG_ERRORS[role], _without_advice(line.removeprefix("pd-server: ")))


def _without_advice(error: str) -> str:
    """The emulator's errors have the form "cause; fix"."""
    return error.partition("; ")[0]


def _apply_first(rules: tuple[tuple[str, Replacement], ...], text: str) -> str:
    for pattern, replacement in rules:
        if found := re.match(pattern, text):
            return replacement(found) if callable(replacement) else found.expand(replacement)
    return text


def _format_etcd_error(error: str) -> str:
    return f"[PD:etcd:ErrStartEtcd]{error}: {error}"


def _format_grpc_error(found: re.Match[str]) -> str:
    field, code, message = found.groups()
    message = _GRPC_MESSAGES.get(message, message)
    status = f'RpcStatus {{ code: {_GRPC_CODES[code]}-{code}, message: \\"{message}\\", details: [] }}'
    wrapper = _GRPC_WRAPPERS.get(field, "Grpc(RpcFailure({}))")
    return f'[{field}="{wrapper.format(status)}"'
