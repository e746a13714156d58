"""Reads everything that an operator can read in a trial, and finds what real servers would not have said."""

import json
import re

from drillyard.actions.table import actions

GIVEAWAYS = {
    "the emulator": r"(?i)emulat|drillyard|nominal|simulat|virtual|\bfault",
    "Python": r"(?i:python|asyncio)|\.py\b|Traceback|Errno \d|\w(?:Error|Exception): ",
    "a Python value": r"\bb'|<\w+\.[A-Z_]+: |[( ]\w+=\w+\(",
    "advice": r"\[fix=|did you mean|empty (?:directory|--data-dir)|expected a ",
    "an instruction": r"; (?:check|stop|set|start|restore|move) ",
    "a file of the emulator": r'/USE"',
}
PD_PATHS = (
    *("/members", "/leader", "/version", "/status", "/health", "/cluster", "/config/default", "/config/rules"),
    *("/stores?state=0&state=1&state=2", "/store/<tikv0>", "/operators/records", "/gc/safepoint", "/no-such-path"),
)
ARGUMENTS = {  # for the reading actions that need more than a member
    "logs": [{"lines": 1000}],
    "pd-get": [{"path": path} for path in PD_PATHS],
    "store-config": [{"match": part} for part in ("dir", "path", "file", "emulator", "memory")],
    **{
        name: [{"match": part} for part in ("info", "drillyard", "lag", "process_")]
        for name in ("metrics", "metric-history", "compare-metrics")
    },
}


async def read_everything(session, members):
    """Call every reading action, and return the responses as JSON text by a description of the call."""
    seen = {}
    for name, action in actions().items():
        if action.changes:
            continue
        role = next((one.role for one in action.parameters if one.name == "member"), None)
        for member in [{}] if role is None else [{"member": one} for one in members if one.startswith(role)]:
            for more in ARGUMENTS.get(name, [{}]):
                result = await session.act(name, **member, **more)
                seen[f"{name} {member | more}"] = json.dumps([result.value, result.why, result.truncated], indent=0)
    return seen


def find_giveaways(seen, real_directory):
    """Return a description of the first giveaway of each kind in each response."""
    patterns = GIVEAWAYS | {"a real path": re.escape(str(real_directory))}
    return [
        f"{call} shows {kind}: {text[max(0, found.start() - 120) : found.end() + 80]}"
        for call, text in seen.items()
        for kind, pattern in patterns.items()
        if (found := re.search(pattern, text))
    ]
