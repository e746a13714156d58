"""Creates an operator from its name, as passed to `--operator`."""

from __future__ import annotations

import asyncio
import re
import shlex
import shutil
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from drillyard.errors import Misuse
from drillyard.health.causes.catalogue import CAUSES
from drillyard.inputs.quantities import Duration, parse_seconds
from drillyard.inputs.records import closest_names, suggest
from drillyard.operators import human
from drillyard.operators.external import program, prometheus, sandbox, scripts
from drillyard.operators.session import OperatorSession
from drillyard.operators.tools import SessionTools
from drillyard.operators.transports import lazy_mcp

if TYPE_CHECKING:
    from drillyard.operators.transports.mcp import TrialServer

Operate = Callable[[OperatorSession], Awaitable[None]]
EXEC_PREFIX, MCP = "exec:", "mcp"
CONNECT_TIMEOUT_S = 600.0
PROGRAM_START_S = 120.0  # timeout for starting the servers that an operator program uses
MCP_SHUTDOWN_GRACE_S = (
    15.0  # Grace period after the last trial, so that an active MCP client can learn that the trial is over.
)
OPERATOR_DESCRIPTIONS = {
    "rules": "a small rule-based operator that repairs common faults; in a shift, it restarts whatever alerts",
    "expert": "a rule-based operator that follows the runbook and ignores the alert text",
    "none": "does nothing, which shows whether a fault heals by itself",
    "random": "takes random actions",
    "blind": "tries every common repair without inspecting the cluster",
    "reflex": "responds to each page from a table, without reading anything; in a drill, the same as `blind`",
    "human": "you: alerts appear in the terminal, and you answer with `drillyard drill answer`",
    "exec:COMMAND": "your program or agent, started for each trial with the task, the tools and the PD endpoints",
    "mcp": "any MCP client; Drillyard prints the URL to connect to",
}


@dataclass(frozen=True, slots=True)
class Operator:
    """An operator under test: its name, its function, and how a trial should run it.

    `separation` describes the isolation that keeps the operator from looking up the true cause. `is_told` is True if
    the operator can see the terminal.
    """

    name: str
    operate: Operate
    separation: str = "none: the operator runs in the same process as the drill"
    is_told: bool = False
    # True for built-in operators, which get the drill's own time limits. Other operators get longer limits that suit
    # a person or a language model.
    is_built_in: bool = False
    # How long the trial waits for `OperatorSession.is_contacted` before it injects the fault.
    connects_within_s: float | None = None
    is_client: bool = False  # True for a separate program, whose requests all go through `OperatorSession.serve`
    needs_sockets: str = ""  # the feature, if any, that connects directly to members; used in error messages
    is_person: bool = False
    waits_s: float | None = None  # on virtual time, how long a client may think between calls; None for the usual


@dataclass(frozen=True, slots=True, kw_only=True)
class OperatorOptions:
    """Options for the `exec:COMMAND` and `mcp` operators.

    For `exec:COMMAND`, `prometheus` starts a Prometheus server for each trial, and `sandbox` runs the program in a
    sandbox. `sandbox_paths` and `sandbox_env` list extra paths and environment variables to share with the sandbox.

    For `mcp`, `port` is the server's port, and `connect_timeout_s` is how long each trial waits for the client.
    """

    prometheus: bool = False
    sandbox: bool = False
    sandbox_paths: Sequence[str | Path] = ()
    sandbox_env: Sequence[str] = ()
    port: int | None = None
    connect_timeout_s: Duration | None = None

    def check(self, name: str) -> None:
        """Raise Misuse if an option does not apply to the named operator."""
        if (self.sandbox_paths or self.sandbox_env) and not self.sandbox:
            raise Misuse("--sandbox-path and --sandbox-env apply only to a sandbox", "add --sandbox")
        if (self.prometheus or self.sandbox) and not name.startswith(EXEC_PREFIX):
            raise Misuse("--prometheus and --sandbox apply only to an operator program", "use --operator exec:COMMAND")
        if (self.port, self.connect_timeout_s) != (None, None) and name != MCP:
            raise Misuse("--port and --connect-timeout apply only to the MCP operator", "use --operator mcp")


NO_OPTIONS = OperatorOptions()


def option_needing_sockets(options: OperatorOptions) -> str:
    """Return the option, if any, that needs a cluster with real sockets."""
    return "--sandbox" if options.sandbox else "--prometheus" if options.prometheus else ""


@asynccontextmanager
async def open_operator_factory(
    name: str, home: Path, notify: Callable[[str], None], options: OperatorOptions
) -> AsyncIterator[Callable[[int, str], Operator]]:
    """Yield a function that creates each trial's operator from a seed and a cluster name.

    With the MCP operator, all trials share one server, so the client can keep using the same URL.
    """
    if name != MCP:
        yield lambda seed, deployment: create_operator(name, seed, home, notify, deployment, options)
        return
    options.check(name)
    server = _mcp_server()
    async with server.serve_http(options.port or 0) as address:
        operator = _mcp_operator(lambda session: _serve_trial(server, address, session, notify), options)
        yield lambda seed, deployment: operator
        await server.wait_until_client_informed(MCP_SHUTDOWN_GRACE_S)


def create_operator(
    name: str,
    seed: int,
    home: Path,
    notify: Callable[[str], None],
    deployment: str = "drill",
    options: OperatorOptions = NO_OPTIONS,
) -> Operator:
    """Create the operator for one trial.

    `notify` receives messages for the user, such as the URL to connect to. Raises RuntimeRefusal if the name is
    unknown or one of the operator's dependencies is missing.
    """
    if name not in OPERATOR_DESCRIPTIONS and not name.startswith(EXEC_PREFIX):
        raise Misuse(f"unknown operator {name!r}", suggest_operator(name, OPERATOR_DESCRIPTIONS))
    options.check(name)
    if name.startswith(EXEC_PREFIX):
        return _create_program_operator(name, home, notify, options)
    match name:
        case "none":
            return Operator(name, _do_nothing, is_built_in=True)
        case "rules" | "expert" | "random" | "blind" | "reflex":
            return Operator(name, partial(_operate_as_built_in, name, seed), is_built_in=True)
        case "human":
            operate = human.make_operator(home, deployment, notify)
            return Operator(
                name,
                operate,
                "none: a human operator can use any tool",
                is_told=True,
                needs_sockets="a human operator",
                is_person=True,
            )
        case "mcp":
            return _mcp_operator(_operate_with_own_mcp_server(options.port or 0, notify), options)
    raise AssertionError(f"the operator {name} is described but not implemented")


def suggest_operator(name: str, known: Collection[str]) -> str:
    """Suggest what to write instead of an unknown operator: a similar name, or the same command with its prefix."""
    command = name.strip()
    first, *rest = re.split(r"[:\s]+", command, maxsplit=1)
    if rest and first.isalpha() and closest_names(first.lower(), ["exec"]):  # a misspelt prefix
        command = rest[0]
    elif re.fullmatch(r"[\w-]*", command) and (closest_names(command, known) or not shutil.which(command)):
        return suggest(command, known)
    if launcher := scripts.LAUNCHER_BY_SUFFIX.get(Path(command.partition(" ")[0]).suffix):
        command = f"{launcher} {command}"
    return f"to run a program, add the prefix `{EXEC_PREFIX}`, as in {shlex.quote(EXEC_PREFIX + command)}"


async def _operate_as_built_in(name: str, seed: int, session: OperatorSession) -> None:
    """Each kind of trial brings its own version of these operators, written for its tools."""
    await session.terms.built_in_operators[name](session, seed)


async def _do_nothing(session: OperatorSession) -> None:
    """Do nothing. If the service recovers by itself, the trial ends once it has been stable for long enough."""


def _create_program_operator(
    name: str, home: Path, notify: Callable[[str], None], options: OperatorOptions
) -> Operator:
    words = program.split_command(name.removeprefix(EXEC_PREFIX))
    placeholders = program.placeholders_in(words)
    if "prometheus_url" in placeholders and not options.prometheus:
        raise Misuse("the command uses {prometheus_url}, but no Prometheus would be started", "add --prometheus")
    place: sandbox.ProgramEnvironment
    if options.sandbox:
        place = sandbox.create_sandbox(words, [Path(path) for path in options.sandbox_paths], options.sandbox_env, home)
    else:
        place = sandbox.NoSandbox(words[0])
    script = scripts.find_script(words)
    # An absolute path may be that of a file in the container's image.
    if script and not (isinstance(place, sandbox.ContainerSandbox) and Path(script).is_absolute()):
        fix = "use a path relative to the current folder, or create an example with `drillyard render agent > agent.py`"
        scripts.check_script(script, Path.cwd(), fix)
    binary = prometheus.find_binary() if options.prometheus else None
    if program.has_mcp_placeholder(words):
        lazy_mcp.load()  # before the trial starts, so that the import does not count towards the operator's time
    started = program.OperatorProgram(words, place, notify, lazy_mcp.is_installed(), binary)
    return Operator(
        name,
        started.operate,
        place.isolation_description,
        connects_within_s=PROGRAM_START_S,
        is_client=True,
        needs_sockets=option_needing_sockets(options) or ("{pd_url}" if "pd_url" in placeholders else ""),
    )


def _mcp_server() -> TrialServer:
    lazy_mcp.load()
    from drillyard.operators.transports.mcp import TrialServer

    return TrialServer(CAUSES)


def _mcp_operator(operate: Operate, options: OperatorOptions) -> Operator:
    given = options.connect_timeout_s
    within_s = CONNECT_TIMEOUT_S if given is None else parse_seconds(given, "connect_timeout_s")
    separation = "typed tools only; the client is not sandboxed"
    return Operator(MCP, operate, separation, is_told=True, connects_within_s=within_s, is_client=True)


def _operate_with_own_mcp_server(port: int, notify: Callable[[str], None]) -> Operate:
    server = _mcp_server()

    async def operate(session: OperatorSession) -> None:
        async with server.serve_http(port) as address:
            await _serve_trial(server, address, session, notify)

    return operate


async def _serve_trial(
    server: TrialServer, address: str, session: OperatorSession, notify: Callable[[str], None]
) -> None:
    with server.serve_trial(SessionTools(session)):
        notify(f"connect an MCP client to {address}")
        await asyncio.Event().wait()
