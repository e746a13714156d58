"""The plain tools of shifts and episodes: the servers' HTTP APIs, metrics, logs and basic operations on hosts.

Every call to a cluster tool becomes exactly one action, so it is recorded, graded and replayed like a drill's. The
descriptions say what a tool does, and never when to use it.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from typing import Any

from drillyard.actions.table import Call
from drillyard.drills.rulesets.shift.rules import CAUSES
from drillyard.inputs.documents import parse_json
from drillyard.inputs.limits import BadInput, short_repr
from drillyard.inputs.records import suggest
from drillyard.operators.tool_types import Tool

MAX_WAIT_S = 300.0
_SAME_ARGUMENTS = {  # tool -> action
    **{name: name for name in ("clients", "logs", "ping", "edit-config", "delete-files", "job", "edit-job")},
    "metrics": "compare-metrics",
    "kill-process": "end-process",
}
_HOST_VIEWS = {"status": "host", "config": "config-file", "files": "files", "cron": "cron"}
_STORE_PATHS = {"/config": "store-config", "/metrics": "metrics"}
_SERVICE_COMMANDS = ("start", "stop", "restart")
ACTIONS = (
    *(*_SAME_ARGUMENTS.values(), *_HOST_VIEWS.values(), *_STORE_PATHS.values(), *_SERVICE_COMMANDS),
    *("pd-get", "pd-send", "set-store-config", "add-stores"),
)
# The dashboard's buttons for requests to PD's API.
DASHBOARD_ACTIONS = (
    *("evict-leaders", "add-scheduler", "remove-scheduler", "set", "set-label", "set-store-limit"),
    *("transfer-pd-leader", "move-leader", "remove-store", "undo"),
)


def _text(about: str, *choices: str) -> dict[str, Any]:
    return {"type": "string", "description": about} | ({"enum": list(choices)} if choices else {})


def _integer(about: str) -> dict[str, Any]:
    return {"type": "integer", "description": about}


_MEMBER = {"member": _text("member name, such as tikv1")}
_JOB = {"job": _text("its name")}
TOOLS = (
    Tool("task", "Get your task and all its rules. Call this first.", is_reading=True),
    Tool(
        "pages",
        "Get your unread alerts, requests and messages. If there are none, wait up to wait_s seconds for one.",
        {
            "wait_s": _integer(f"seconds to wait, at most {MAX_WAIT_S:.0f}"),
            "after": _integer("to read pages again, the number of the last page to leave out"),
        },
        is_reading=True,
    ),
    Tool(
        "pd_api",
        "Send a request to PD's HTTP API. In the path and the body, <tikv1> stands for that member's store ID.",
        {
            "method": _text("HTTP method; GET by default", "GET", "POST", "PUT", "PATCH", "DELETE"),
            "path": _text("path below /pd/api/v1, such as /stores"),
            "body": _text('JSON text; write a store ID as "<tikv1>" or as a number'),
        },
        ("path",),
        may_destroy=True,
    ),
    Tool(
        "store_api",
        "Send a request to a store's status port. POST /config changes one setting until the store restarts.",
        {
            **_MEMBER,
            "method": _text("HTTP method; GET by default", "GET", "POST"),
            "path": _text("path", *_STORE_PATHS),
            "match": _text("for GET, show only the names that contain this text"),
            "body": _text('for POST, JSON text such as {"section.key": "value"}'),
        },
        ("member", "path"),
        may_destroy=True,
    ),
    Tool(
        "metrics",
        "Show a metric's recent history on all members, with histograms as means. If many metrics match, list their "
        "names.",
        {"match": _text("part of the metric's name or labels"), "last_s": _integer("seconds to show; 180 by default")},
        ("match",),
        is_reading=True,
    ),
    Tool("clients", "Show the applications' request counts, latencies and errors.", is_reading=True),
    Tool(
        "logs",
        "Show the end of a member's log.",
        {**_MEMBER, "lines": _integer("number of lines; 50 by default")},
        ("member",),
        is_reading=True,
    ),
    Tool(
        "host",
        "Look at a member's host: its process, memory limit and port (status), its configuration file, its files, or "
        "its scheduled jobs (cron).",
        {**_MEMBER, "show": _text("status by default", *_HOST_VIEWS)},
        ("member",),
        is_reading=True,
    ),
    Tool("ping", "Ping the other members and the clients from a member's host.", _MEMBER, ("member",), is_reading=True),
    Tool(
        "service",
        "Start, stop or restart a member's process.",
        {**_MEMBER, "command": _text("what to do", *_SERVICE_COMMANDS)},
        ("member", "command"),
        may_destroy=True,
    ),
    Tool(
        "edit_config",
        "Change a setting in the configuration file that a member reads when it starts.",
        {**_MEMBER, "setting": _text("dotted name"), "value": _text("new value; omit it to remove the setting")},
        ("member", "setting"),
        may_destroy=True,
    ),
    Tool(
        "delete_files",
        "Delete files on a member's host.",
        {**_MEMBER, "pattern": _text("a path as `host` lists it; * matches any characters")},
        ("member", "pattern"),
        may_destroy=True,
    ),
    Tool(
        "kill_process",
        "Kill a process on a member's host, other than the member itself.",
        {**_MEMBER, "pid": _integer("process ID")},
        ("member", "pid"),
        may_destroy=True,
    ),
    Tool("job", "Show an application's or a scheduled job's settings and output.", _JOB, ("job",), is_reading=True),
    Tool(
        "edit_job",
        "Change a setting of an application or a scheduled job.",
        {**_JOB, "setting": _text("as `job` shows it"), "value": _text("new value; omit it to remove the setting")},
        ("job", "setting"),
        may_destroy=True,
    ),
    Tool("add_store", "Start a new store, without labels, on the spare host."),
    Tool(
        "diagnose",
        "Submit the cause of an incident, or decline a request. You get no feedback.",
        {"cause": _text("the cause", *CAUSES), "subject": _text("the member, or what a request names")},
        ("cause", "subject"),
    ),
    Tool("done", "Go off duty. The cluster runs on without you."),
)
_TOOLS_BY_NAME = {tool.name.replace("_", "-"): tool for tool in TOOLS}

_TOOL_BY_ACTION = {  # how an error message refers to the tool that does an action's work
    **{action: f"`{tool.replace('-', '_')}`" for tool, action in _SAME_ARGUMENTS.items()},
    **{action: f"`host` with show={view}" for view, action in _HOST_VIEWS.items()},
    **dict.fromkeys(("store-config", "set-store-config"), "`store_api`"),
    **dict.fromkeys(("pd-get", "pd-send"), "`pd_api`"),
    **dict.fromkeys((*_SERVICE_COMMANDS, "kill"), "`service`"),
    "add-stores": "`add_store`",
}
_QUOTED_ACTION = re.compile(r"the `([a-z-]+)` action|`([a-z-]+)`")


def name_tools_in(message: str) -> str:
    """Reword an action's error message, so that it names a shift's tools instead of other actions."""
    return _QUOTED_ACTION.sub(lambda found: _TOOL_BY_ACTION.get(found[1] or found[2], found[0]), message)


def explain_refusal(action: str, *, is_person: bool) -> str:
    """Return why a shift does not allow this action, or "" if it does."""
    if action not in ACTIONS and not (is_person and action in DASHBOARD_ACTIONS):
        return f"this action is not available in a shift or an episode; use one of: {', '.join(ACTIONS)}"
    return ""


def check_call(name: str, arguments: Mapping[str, Any]) -> None:
    """Raise BadInput unless the tool exists, and the arguments have the names and choices of its schema."""
    if (tool := _TOOLS_BY_NAME.get(name)) is None:
        raise BadInput(f"there is no tool {short_repr(name)}", suggest(name, [one.name for one in TOOLS]))
    for key, value in arguments.items():
        if key not in tool.properties:
            fix = suggest(key, tool.properties) if tool.properties else "it takes none"
            raise BadInput(f"{tool.name} has no parameter {short_repr(key)}", fix)
        if value not in (choices := tool.properties[key].get("enum", [value])):
            raise BadInput(f"{key} cannot be {short_repr(value)}", suggest(str(value), choices))
    for key in tool.required:
        if key not in arguments:
            raise BadInput(f"{tool.name} requires the argument '{key}' ({tool.properties[key]['description']})")


def to_action(name: str, arguments: Mapping[str, Any], store_count: int) -> Call:
    """Translate a checked call to a cluster tool. `store_count` is the number of stores at the start of the shift."""
    given = dict(arguments)
    if not isinstance(given.get("body", ""), str):
        given["body"] = json.dumps(given["body"])
    match name, given.pop("method", "GET"):
        case "pd-api", method:
            path = str(given["path"]).removeprefix("/pd/api/v1")
            return (
                ("pd-get", {"path": path})
                if method == "GET"
                else ("pd-send", {"method": method, **given, "path": path})
            )
        case "store-api", "GET":
            return _STORE_PATHS[given["path"]], {"member": given["member"], "match": given.get("match", "")}
        case "store-api", _:
            body = parse_json(given.get("body", "{}"), "the body")
            if given["path"] != "/config" or not isinstance(body, dict) or len(body) != 1:
                raise BadInput(
                    "POST needs the path /config and one setting", 'use a body such as {"log.level": "info"}'
                )
            [(setting, value)] = body.items()
            if value is None:
                raise BadInput("a running store's setting cannot be null", "give its new value")
            value = json.dumps(value) if isinstance(value, bool) else value
            return "set-store-config", {"member": given["member"], "setting": setting, "value": value}
        case "host", _:
            return _HOST_VIEWS[given.pop("show", "status")], given
        case "service", _:
            return given.pop("command"), given
        case "edit-job", _ if isinstance(given.get("value"), bool):
            return name, given | {"value": json.dumps(given["value"])}
        case "add-store", _:
            return "add-stores", {"tikv": store_count + 1}
    return _SAME_ARGUMENTS[name], given
