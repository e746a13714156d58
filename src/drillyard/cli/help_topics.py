"""Reference material for `--help`: file formats, operators, fault kinds and actions.

The installed package does not include the manual, so these sections must be enough to get started.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from drillyard.cli.help_pages import HelpSection, HelpTopic

if TYPE_CHECKING:
    from drillyard.actions.parameters import Parameter
    from drillyard.faults.fault import FaultOption

TOPOLOGY_FILE = HelpSection(
    "Topology file",
    "--topology takes a TOML file in which every key is optional:",
    code="""\
profile = "laptop"
tikv = 4              # a member count

[[pd]]                # or one table per member
name = "alpha"
client-port = 2379    # other keys: host, flags, config

[pd-config]           # settings from PD's own configuration file
replication.max-replicas = 3

[tikv-config]         # settings from TiKV's own configuration file
raftstore.pd-heartbeat-tick-interval = "2s"
""",
)
WORKLOAD_MIXES = HelpSection(
    "Workloads",
    rows={
        "a": "50% reads, 50% updates (the default)",
        "b": "95% reads, 5% updates",
        "c": "reads only",
        "d": "95% reads of the newest records, 5% inserts",
        "e": "95% short scans, 5% inserts",
        "f": "50% reads, 50% read-modify-writes",
        "bank": "transactions that transfer money and check the total balance",
    },
)
PROPERTY_FILE = HelpSection(
    "Property file",
    "Properties have the same names and defaults as in YCSB:",
    code="""\
recordcount=1000
readproportion=0.8
updateproportion=0.2
requestdistribution=zipfian
""",
)
CAMPAIGN_FILE = HelpSection(
    "Campaign file",
    "FILE is TOML. It accepts the operators of `drill run`, except human and mcp. Paths are relative to the file. "
    "You can also set seed, grade, time_limit, calls, version, pd_binary and tikv_binary, as in `drill run`.",
    code="""\
suite = "basics"      # or a folder of drill files, such as "incidents/"
# drills = ["store-lost", "my-drill.toml"]   # instead of a whole suite
trials = 3            # per operator and drill
runtime = "virtual"   # simulated time (the default); or local, compose
operators = [
    "rules",
    { label = "my-agent", run = "exec:python3 agent.py" },
]
""",
)
DRILL_FILE = HelpSection(
    "Drill file",
    "A drill is a TOML file with these main keys and tables:",
    rows={
        "title": "A one-line description.",
        "evidence": "How to find the cause. Shown after the trial.",
        "repair": "How to fix the cause. Shown after the trial.",
        "closing": "The correct resolutions: repaired, handed-over or nothing-wrong.",
        "allowance_s": "The cost of a prompt and careful repair. Only the cost above it lowers the score.",
        "request": "The text of a requested change, for a drill that has no [page].",
        "[change]": "The request in structured form: its kind (set-config, replace-stores or remove-stores), its "
        "members and, for set-config, the setting and value.",
        "[causes]": 'Causes of your own, such as rack-power-lost = "A rack has lost power."',
        "[targets]": 'Randomly chosen members. Define gone = "any tikv", then write {gone} elsewhere in the file.',
        "[setup]": "The cluster's initial state, such as regions = 16.",
        "[load]": "The workload that runs during the trial.",
        "[[phases]]": "The faults to inject (see `fault add --help`), their timing, and their true causes "
        "(see `drill causes`). A job with victim = true has its failed and slow requests charged to the score.",
        "[[notices]]": "Standing notices. Beside its text, a notice can state conditions that must hold (requires), "
        "state keys that must not change (protects) and changes that may stay (allows).",
        "[page]": "The alert that the operator receives. It clears when the conditions in clears_when hold or, "
        "with clears_when = {}, when clients are served again.",
        "[objective]": "The service level that counts as recovered.",
        "[goal]": "The state that the cluster must be in at the end.",
        "[[solutions]]": "Sequences of actions (see `act`) that must pass.",
        "[[traps]]": "Plausible but wrong sequences of actions that must fail.",
    },
)
OPERATORS = HelpSection(
    "Operators",
    rows={
        "human": "You. Investigate with `web --name drill` or any other tool, and respond with `drill answer`.",
        "exec:COMMAND": "Your program or agent, started once per trial.",
        "mcp": "Any MCP client. Connect it to the printed URL.",
        "rules": "Built in: applies a few simple repair rules.",
        "expert": "Built in: diagnoses and repairs by following the runbook.",
        "none": "Baseline: does nothing.",
        "random": "Baseline: calls random actions.",
        "blind": "Baseline: tries all common repairs without investigating.",
        "reflex": "Baseline for shifts and episodes: responds to each page from a table.",
    },
)
PROGRAM_ENVIRONMENT = HelpSection(
    "Environment of an exec: program",
    "COMMAND runs without a shell and receives these variables. You can also use the placeholders in COMMAND. "
    "The MCP variables require Drillyard's mcp extra. Exit with code 75 if your model provider is unavailable, and "
    "the trial is repeated.",
    rows={
        "DRILLYARD_SESSION": "Base URL of the session API, ending in a slash.",
        "DRILLYARD_TASK": "The task and its rules. Placeholder: {task}",
        "DRILLYARD_MCP_URL": "URL of the MCP server. Placeholder: {mcp_url}",
        "DRILLYARD_MCP_CONFIG": "MCP client config file. Placeholder: {mcp_config}",
        "PD_ENDPOINTS": "The PD addresses. Not set with --runtime virtual.",
        "PD_URL": "The first PD address, as a URL. Placeholder: {pd_url}",
        "PROMETHEUS_URL": "Set with --prometheus. Placeholder: {prometheus_url}",
    },
)
SESSION_API = HelpSection(
    "Session API",
    "A GET request to DRILLYARD_SESSION lists all routes, actions and causes. Bodies are JSON, and an action's result "
    'is in the "answer" field of the response. A typical session:',
    code="""\
GET  pages?after=0                       # wait for an alert
POST act/members  {}                     # investigate
POST diagnose     {"cause": "killed", "members": ["tikv1"]}
POST act/start    {"member": "tikv1"}    # repair
POST done         {}                     # resolve the incident
""",
)


def describe_drill_file() -> list[HelpSection]:
    from drillyard.model.state.lookup import FACT_PREFIXES, SETTING_PREFIXES

    keys = HelpSection(
        "State keys",
        'A condition compares a state key with a value, as in { "member.tikv1" = "running" }. The key prefixes are:',
        {"settings": ", ".join(SETTING_PREFIXES), "facts": ", ".join(FACT_PREFIXES)},
    )
    return [DRILL_FILE, keys]


def list_fault_kinds() -> list[HelpSection]:
    from drillyard.faults.kinds import KINDS

    rows = {name: kind.about for name, kind in KINDS.items()}
    return [HelpSection("Fault kinds", "Run `fault add KIND --help` for a kind's target and options.", rows)]


def describe_fault_kind(name: str) -> HelpTopic:
    """Return the help for `fault add KIND`. Raises `Misuse` if the kind is unknown."""
    from drillyard.faults.kinds import get_fault_kind

    kind = get_fault_kind(name)
    text = f"{kind.about}\n\nTARGET is {kind.target}.\n\nSymptoms: {kind.seen}\n\nHealing: {kind.undone_by}"
    options = HelpSection("Fault options", rows=dict(map(_describe_fault_option, kind.options)))
    return HelpTopic(f"{name} TARGET", text, options)


def _describe_fault_option(option: FaultOption) -> tuple[str, str]:
    if isinstance(option.default, bool):
        metavar, default = "true|false", str(option.default).lower()
    elif isinstance(option.default, str):
        metavar, default = "|".join(option.choices) or "TEXT", option.default
    else:
        metavar, default = "N", f"{option.default:g}"
    about = f"{option.about}  [default: {default}]" if default else option.about
    return f"--{option.name.replace('_', '-')} {metavar}", about


def describe_action(name: str) -> HelpTopic:
    """Return the help for `act ACTION`. Raises `Misuse` if the action is unknown."""
    from drillyard.actions.table import action_named

    action = action_named(name)
    usage, rows = [name], {}
    for parameter in action.parameters:
        argument = f"{parameter.name}={parameter.type.upper()}"
        usage.append(argument if parameter.is_required else f"[{argument}]")
        rows[argument] = _describe_parameter(parameter)
    text = action.help if action.changes else f"{action.help}\n\nThis action is read-only."
    return HelpTopic(" ".join(usage), text, HelpSection("Parameters", rows=rows))


def _describe_parameter(parameter: Parameter) -> str:
    if parameter.is_required:
        return f"{parameter.about}  [required]"
    return parameter.about if parameter.default in (None, "") else f"{parameter.about}  [default: {parameter.default}]"
