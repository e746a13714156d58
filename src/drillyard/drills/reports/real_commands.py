"""Translate an operator's actions into the commands that do the same on a real cluster, as the runbook writes them.

A member's details are shell variables with the runbook's suffixes, such as `$TIKV0_ID`. Where no command exists, the
result is a shell comment that says what to do.
"""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Mapping
from contextlib import suppress

PD_CTL, ETCDCTL = 'pd-ctl -u "$PD"', 'etcdctl --endpoints "$PD"'
_PD_API = "/pd/api/v1"
_SCALE_OUT = 'tiup cluster scale-out "$CLUSTER" scale-out.yaml  # the file lists the new members'
_STORE_PLACEHOLDER = re.compile(r"<([\w-]+)>")

# In a template, {id}, {addr} and so on are the member's variables, and other fields are the quoted arguments.
_TEMPLATES = {
    "start": 'tiup cluster start "$CLUSTER" --node {addr}',
    "stop": 'tiup cluster stop "$CLUSTER" --node {addr}',
    "restart": 'tiup cluster restart "$CLUSTER" --node {addr}',
    "kill": "sudo kill -KILL {pid_variable}  # on the member's host",
    "pause": "sudo kill -STOP {pid_variable}  # on the member's host",
    "resume": "sudo kill -CONT {pid_variable}  # on the member's host",
    "rolling-restart": 'tiup cluster reload "$CLUSTER"',
    "replace": f'{_SCALE_OUT}\ntiup cluster scale-in "$CLUSTER" --node {{addr}}  # --force only if it is gone for good',
    "scale": f'{_SCALE_OUT}\n# or, to remove a member: tiup cluster scale-in "$CLUSTER" --node ADDRESS',
    "add-stores": _SCALE_OUT,
    "forget": 'tiup cluster prune "$CLUSTER"',
    "end-process": 'sudo kill "$PID"  # the process that holds the port, as `ss -ltnp` shows it on the host',
    "set-data-dir": "# On the member's host, set --data-dir to {path} in its start script.",
    "edit-config": 'tiup cluster edit-config "$CLUSTER"  # set {setting} to {value} for {member}\n'
    'tiup cluster reload "$CLUSTER" --node {addr} --skip-restart',
    "delete-files": "# On the member's host, delete the files that match {pattern}.",
    "grow-disk": "# Enlarge the volume of {member} and its file system.",
    "run-gc": "# pd-ctl cannot advance the GC safe point. Use TiDB, or client-go's KVStore.GC; see gc-never-ran.",
    "compact": 'for cf in write default; do tikv-ctl --host {addr} compact -c "$cf" --bottommost force; done',
    "transfer-pd-leader": f"{PD_CTL} member leader transfer {{name}}",
    "move-leader": f"{PD_CTL} operator add transfer-leader {{region}} {{id}}",
    "evict-leaders": f"{PD_CTL} scheduler add evict-leader-scheduler {{id}}",
    "add-scheduler": f"{PD_CTL} scheduler add {{scheduler}} {{id}}",
    "remove-scheduler": f"{PD_CTL} scheduler remove {{scheduler}}",
    "remove-store": f"{PD_CTL} store delete {{id}}",
    "split-region": f"{PD_CTL} operator add split-region {{region}} --policy=scan",
    "etcd-compact": f"revision=$({ETCDCTL} endpoint status -w json | jq '.[0].Status.header.revision')\n"
    f'{ETCDCTL} compaction --physical "$revision"',
    "etcd-defragment": "etcdctl --endpoints {url} --command-timeout=5m defrag",
    "etcd-disarm": f"{ETCDCTL} alarm disarm",
    "etcd-delete": f"{ETCDCTL} del {{key}}",
    "force-new-cluster": "# Start {member} once with pd-server's --force-new-cluster flag; see pd-majority-gone.",
    "end-transactions": "# pd-ctl cannot end a transaction. Send BatchRollback with a client; see clock-came-back.",
    "stop-job": "# Ask the owner of {job} to stop it.",
    "edit-job": "# Change {setting} in the configuration of {job}, or ask its owner to.",
    "post-notice": "# Tell the other teams in your incident channel.",
}
_MEMBER_VARIABLES = {"id": "ID", "addr": "ADDR", "name": "NAME", "url": "URL", "pid_variable": "PID"}

# What the dashboard's views show. Reads are not on a person's tape.
VIEW_COMMANDS = {
    "Overview": 'tiup cluster display "$CLUSTER"',
    "Stores": f"{PD_CTL} store",
    "Regions": f"{PD_CTL} region",
    "PD": "\n".join(
        f"{PD_CTL} {words}" for words in ("member", "health", "scheduler show", "operator show", "service-gc-safepoint")
    ),
    "Metrics": 'curl -sS "$TIKV0_STATUS/metrics"',
    "Logs": 'tail -n 200 "$TIKV0_LOG"',
    "Settings": f'{PD_CTL} config show all\ncurl -sS "$TIKV0_STATUS/config"',
}


class _Fields(dict[str, str]):
    def __missing__(self, name: str) -> str:
        return ""  # an optional argument


def real_command(action: str, arguments: Mapping[str, object]) -> str:
    """Return the shell commands for an action, or "" if the action is unknown."""
    given = {name: str(value) for name, value in arguments.items() if value is not None}
    member = given.get("member", "")
    fields = _Fields({name: _quote(value) for name, value in given.items()})
    if member:
        fields |= {field: f'"{_variable(member, suffix)}"' for field, suffix in _MEMBER_VARIABLES.items()}
    return (_build_command(action, given, fields) or _TEMPLATES.get(action, "").format_map(fields)).rstrip()


def _build_command(action: str, given: Mapping[str, str], fields: _Fields) -> str:
    """Return the command of an action whose form depends on its arguments, or "" for any other action."""
    match action, given:
        case "set", {"setting": setting}:  # pd-ctl takes these settings without their section
            name = re.sub(r"^(schedule|replication|pd-server)\.", "", setting)
            return f"{PD_CTL} config set {_quote(name)} {fields['value']}"
        case "set-store-config", {"member": member, "setting": setting, "value": value}:
            url = f'"{_variable(member, "STATUS")}/config?persist=false"'
            return f"curl -sS -X POST {url} -d {_quote(json.dumps({setting: _to_json_value(value)}))}"
        case "set-label", {"key": key, "value": value}:
            return f"{PD_CTL} store label {fields['id']} {_quote(f'{key}={value}')}"
        case "set-label", _:
            return f"{PD_CTL} store label {fields['id']} {fields['key']} --delete"
        case "set-store-limit", _:
            return f"{PD_CTL} store limit {fields['id'] or 'all'} {fields['rate']} {fields['kind']}"
        case "pd-recover", {"cluster_id": _}:
            ids = f"-cluster-id {fields['cluster_id']} -alloc-id {fields['alloc_id']}"
            return f"pd-recover -endpoints {fields['url']} {ids}"
        case "pd-recover", _:
            return f"pd-recover -from-old-member -endpoints {fields['url']}"
        case "remove-failed-stores", {"members": members}:
            ids = ",".join(_variable(one, "ID") for one in re.findall(r"[\w-]+", members))
            timeout = f" --timeout {fields['timeout_s']}" if "timeout_s" in given else ""
            return f'{PD_CTL} unsafe remove-failed-stores "{ids}"{timeout}'
        case "pd-send", {"path": path}:
            is_complete = path.startswith(("/pd/api/", "/resource-manager/"))
            url = '"$PD"' + _quote_with_store_ids(path if is_complete else f"{_PD_API}/{path.lstrip('/')}")
            body = re.sub(r'"(<[\w-]+>)"', r"\1", given.get("body", ""))
            return f"curl -sS -X {fields['method']} {url}" + (f" -d {_quote_with_store_ids(body)}" if body else "")
    return ""


def _variable(member: str, suffix: str) -> str:
    return "$" + re.sub(r"\W", "_", f"{member.upper()}_{suffix}", flags=re.ASCII)


def _quote(word: str) -> str:
    """A line break would end a comment, and turn the rest of the word into a command."""
    return shlex.quote(" ".join(word.splitlines()))


def _quote_with_store_ids(word: str) -> str:
    """Quote a word in which a placeholder such as <tikv1> stands for the store's ID."""
    parts = enumerate(_STORE_PLACEHOLDER.split(word))
    return "".join(f'"{_variable(part, "ID")}"' if index % 2 else _quote(part) for index, part in parts if part)


def _to_json_value(value: str) -> object:
    with suppress(ValueError):
        return json.loads(value)
    return value
