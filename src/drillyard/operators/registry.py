"""The operators that a trial can have, by the names that people give."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from drillyard.errors import Misuse
from drillyard.health.causes.catalogue import CAUSES
from drillyard.inputs.quantities import Duration, seconds
from drillyard.operators import human
from drillyard.operators.builtin import blind, expert, random_actions, rules
from drillyard.operators.external import program, prometheus, sandbox
from drillyard.operators.session import OperatorSession
from drillyard.operators.tools import SessionTools

if TYPE_CHECKING:
    from drillyard.operators.transports.mcp import TrialServer

Operate = Callable[[OperatorSession], Awaitable[None]]
PROGRAM, MCP = "exec:", "mcp"
CONNECT_S = 600.0
PROGRAM_START_S = 120.0  # for what is started before the program
INFORM_S = 15.0  # after the last trial, for an MCP client that is still at work to learn that it is over
NAMES = {
    "rules": "a few readable rules: a good operator",
    "expert": "rules that know the runbook, and read no page",
    "none": "no operator: shows which faults heal by themselves",
    "random": "any action, by chance",
    "blind": "tries every usual repair without a look at the cluster",
    "human": "you: see the incidents here, use any tool, answer with `drillyard drill answer`",
    "exec:COMMAND": "a program or an agent, started for each trial with its task, its tools and PD's address",
    "mcp": "any MCP client; its address is printed",
}


@dataclass(frozen=True, slots=True)
class Operator:
    """`separation` says what keeps the operator from the truth; `is_told` whether the terminal is theirs."""

    name: str
    operate: Operate
    separation: str = "none: it runs in the process of the drill"
    is_told: bool = False
    is_built_in: bool = False  # it keeps to the drill's own limits; others get the time that a person or a model needs
    connects_within_s: float | None = None  # the fault waits so long for `OperatorSession.is_contacted`
    is_client: bool = False  # it is another program, and all its requests go through `OperatorSession.serve`
    needs_sockets: str = ""  # what of it connects to the members themselves


@dataclass(frozen=True, slots=True, kw_only=True)
class OperatorOptions:
    """For `exec:COMMAND`: a `prometheus` for each trial; a `sandbox`, with more paths and the names of variables that
    it gets. For `transports.mcp`: the `port` of its server, and how long each trial waits for the client."""

    prometheus: bool = False
    sandbox: bool = False
    sandbox_paths: Sequence[str | Path] = ()
    sandbox_env: Sequence[str] = ()
    port: int | None = None
    connect_timeout_s: Duration | None = None

    def check(self, name: str) -> None:
        """Raises Misuse for an option that this operator does not take."""
        if (self.sandbox_paths or self.sandbox_env) and not self.sandbox:
            raise Misuse("--sandbox-path and --sandbox-env are for a sandbox", "add --sandbox")
        if (self.prometheus or self.sandbox) and not name.startswith(PROGRAM):
            raise Misuse("--prometheus and --sandbox are for a program", "use --operator exec:COMMAND")
        if (self.port, self.connect_timeout_s) != (None, None) and name != MCP:
            raise Misuse("--port and --connect-timeout are for an MCP client", "use --operator mcp")


NO_OPTIONS = OperatorOptions()


@asynccontextmanager
async def operators_of(
    name: str, home: Path, notify: Callable[[str], None], options: OperatorOptions
) -> AsyncIterator[Callable[[int, str], Operator]]:
    """For the trials of one run: gives the operator for each seed and cluster. An MCP client has one address."""
    if name != MCP:
        yield lambda seed, deployment: operator_of(name, seed, home, notify, deployment, options)
        return
    options.check(name)
    server = _mcp_server()
    async with server.serving(options.port or 0) as address:
        operator = _mcp_operator(lambda session: _serve_trial(server, address, session, notify), options)
        yield lambda seed, deployment: operator
        await server.client_informed(INFORM_S)


def operator_of(
    name: str,
    seed: int,
    home: Path,
    notify: Callable[[str], None],
    deployment: str = "drill",
    options: OperatorOptions = NO_OPTIONS,
) -> Operator:
    """For one trial. `notify` is for what the user has to know, such as where to connect. Raises RuntimeRefusal when
    something is missing that the operator needs."""
    options.check(name)
    if name.startswith(PROGRAM):
        return _program(name, home, notify, options)
    match name:
        case "rules":
            return Operator(name, rules.operate, is_built_in=True)
        case "expert":
            return Operator(name, expert.operate, is_built_in=True)
        case "none":
            return Operator(name, _nobody, is_built_in=True)
        case "random":
            return Operator(name, random_actions.operator(seed), is_built_in=True)
        case "blind":
            return Operator(name, blind.operate, is_built_in=True)
        case "human":
            operate = human.operator(home, deployment, notify)
            return Operator(
                name, operate, "none: a person who can use any tool", is_told=True, needs_sockets="a person"
            )
        case "mcp":
            return _mcp_operator(_with_own_server(options.port or 0, notify), options)
    raise Misuse(f"there is no operator {name!r}", f"use one of: {', '.join(NAMES)}")


async def _nobody(session: OperatorSession) -> None:
    """The trial ends as soon as the service has been back for long enough."""


def _program(name: str, home: Path, notify: Callable[[str], None], options: OperatorOptions) -> Operator:
    words = program.words_of(name.removeprefix(PROGRAM))
    place: sandbox.Place
    if options.sandbox:
        place = sandbox.sandbox(words, [Path(path) for path in options.sandbox_paths], options.sandbox_env, home)
    else:
        place = sandbox.Unconfined(words[0])
    binary = prometheus.program() if options.prometheus else None
    started = program.Program(words, place, notify, program.load_mcp(is_needed=program.names_mcp(words)), binary)
    needs = "the shell of --sandbox" if options.sandbox else "--prometheus" if options.prometheus else ""
    return Operator(
        name, started.operate, place.separation, connects_within_s=PROGRAM_START_S, is_client=True, needs_sockets=needs
    )


def _mcp_server() -> TrialServer:
    program.load_mcp(is_needed=True)
    from drillyard.operators.transports.mcp import TrialServer

    return TrialServer(CAUSES)


def _mcp_operator(operate: Operate, options: OperatorOptions) -> Operator:
    given = options.connect_timeout_s
    within_s = CONNECT_S if given is None else seconds(given, "connect_timeout_s")
    separation = "typed tools only; the client runs where it likes"
    return Operator(MCP, operate, separation, is_told=True, connects_within_s=within_s, is_client=True)


def _with_own_server(port: int, notify: Callable[[str], None]) -> Operate:
    server = _mcp_server()

    async def operate(session: OperatorSession) -> None:
        async with server.serving(port) as address:
            await _serve_trial(server, address, session, notify)

    return operate


async def _serve_trial(
    server: TrialServer, address: str, session: OperatorSession, notify: Callable[[str], None]
) -> None:
    with server.trial(SessionTools(session)):
        notify(f"connect an MCP client to {address}")
        await asyncio.Event().wait()
