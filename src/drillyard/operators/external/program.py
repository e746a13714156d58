"""The `exec:COMMAND` operator: a program, in any language, that is started and stopped with each trial.

The program receives its task, the session URL and the cluster's addresses in environment variables. Placeholders such
as `{task}` pass some of these values as arguments too. None of them reveals which drill is running. If the program
fails, the failure is recorded on the tape.
"""

from __future__ import annotations

import asyncio
import json
import re
import shlex
import shutil
from collections.abc import Callable, Mapping, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass, replace
from pathlib import Path
from tempfile import TemporaryDirectory

from drillyard.errors import Misuse
from drillyard.model.tape import CrashEvent
from drillyard.operations.client_variables import client_variables
from drillyard.operators.external import prometheus
from drillyard.operators.external.agent_lines import AgentLines
from drillyard.operators.external.process_group import ExitStatus, LaunchSpec, run_process_group
from drillyard.operators.external.sandbox import ProgramEnvironment
from drillyard.operators.session import OperatorSession
from drillyard.operators.tools import SessionTools
from drillyard.operators.transports import http_api, lazy_mcp, stdio_bridge

SESSION_VARIABLES = ("DRILLYARD_SESSION", "DRILLYARD_DESK")  # DRILLYARD_DESK is for backward compatibility
PROVIDER_UNAVAILABLE = 75  # the exit code with which a program reports an outage of its model provider (EX_TEMPFAIL)
_PLACEHOLDER_VARIABLES = {
    "task": "DRILLYARD_TASK",
    "task_file": "DRILLYARD_TASK_FILE",
    "mcp_url": "DRILLYARD_MCP_URL",
    "mcp_config": "DRILLYARD_MCP_CONFIG",
    "mcp_http_config": "DRILLYARD_MCP_HTTP_CONFIG",
    "pd_url": "PD_URL",
    "prometheus_url": "PROMETHEUS_URL",
}
_PLACEHOLDER = re.compile(rf"(?<!\$)\{{({'|'.join(_PLACEHOLDER_VARIABLES)})\}}")
_SHELL_INSTRUCTIONS = """\
If you have a shell instead of these tools, call them over HTTP. The variable DRILLYARD_SESSION holds the base URL:

    curl -sS --noproxy 127.0.0.1 "${DRILLYARD_SESSION}help"    # list the tools and their arguments
    curl -sS --noproxy 127.0.0.1 "${DRILLYARD_SESSION}tools/pages" -d '{"after": 0, "wait_s": 20}'
    curl -sS --noproxy 127.0.0.1 "${DRILLYARD_SESSION}tools/logs" -d '{"member": "tikv0"}'

Every tool takes a JSON object, which may be empty. Keep each wait shorter than your shell's time limit."""


def split_command(command: str) -> list[str]:
    """Split a command line into arguments. Raises Misuse if it is empty or badly quoted."""
    fix = "pass a command such as 'exec:python3 my-operator.py'"
    try:
        words = shlex.split(command)
    except ValueError as error:
        raise Misuse(f"cannot parse the command {command!r}: {error}", fix) from None
    if not words:
        raise Misuse("the command after 'exec:' is missing", fix)
    return words


def placeholders_in(words: Sequence[str]) -> set[str]:
    return {name for word in words for name in _PLACEHOLDER.findall(word)}


def has_mcp_placeholder(words: Sequence[str]) -> bool:
    return any(name.startswith("mcp") for name in placeholders_in(words))


@dataclass(frozen=True, slots=True)
class OperatorProgram:
    """An operator program and its launch settings. `notify` receives a message if the program exits early."""

    words: Sequence[str]
    place: ProgramEnvironment
    notify: Callable[[str], None]
    has_mcp: bool = False
    prometheus: str | None = None  # path to the Prometheus binary, if one should run

    async def operate(self, session: OperatorSession) -> None:
        tools, name = SessionTools(session), self.words[0]
        if not has_mcp_placeholder(self.words):
            session.terms = replace(session.terms, task=f"{session.terms.task}\n\n{_SHELL_INSTRUCTIONS}")
        async with AsyncExitStack() as stack:
            folder = Path(stack.enter_context(TemporaryDirectory(prefix="drillyard-", ignore_cleanup_errors=True)))
            variables = await self._start_servers(stack, tools, folder)
            launch = self.place.build_launch_spec(
                [_expand_placeholders(word, variables) for word in self.words], variables, folder
            )
            failure, is_unavailable = await _run_program(launch, tools)
        if failure:
            session.record(CrashEvent(error=f"{name}: {failure}", is_unavailable=is_unavailable))
        if failure and session.terms.output:
            self.notify(f"{name} failed ({failure}); its output will be saved next to the tape")
        elif not failure and not session.is_claimed.is_set():
            self.notify(f"{name} has exited; the trial continues until its result is known")

    async def _start_servers(self, stack: AsyncExitStack, tools: SessionTools, folder: Path) -> dict[str, str]:
        """Start the servers that the program can use, and return its environment variables."""
        session, cluster = tools.session, tools.session.executor.cluster
        address = await stack.enter_async_context(http_api.serve_session(session, tools))
        variables = dict.fromkeys(SESSION_VARIABLES, address)
        variables |= {} if session.terms.is_virtual else await client_variables(cluster)
        variables["DRILLYARD_TASK"] = session.terms.task
        variables["DRILLYARD_TASK_FILE"] = _write_private_file(folder / "task.txt", session.terms.task)
        if self.has_mcp:
            url = await stack.enter_async_context(lazy_mcp.serve_on_demand(tools))
            variables |= _mcp_variables(url, folder, self.place.python_executable)
        if self.prometheus:
            variables["PROMETHEUS_URL"] = await stack.enter_async_context(
                prometheus.run_prometheus(self.prometheus, cluster)
            )
        return variables


async def _run_program(launch: LaunchSpec, tools: SessionTools) -> tuple[str, bool]:
    """Run the program and transcribe it. Return its failure, if any, and whether its model provider is to blame."""
    session, transcript, lines = tools.session, tools.session.transcript, AgentLines()

    def transcribe(line: str) -> None:
        for message in lines.read(line):
            transcript.add_message(message)
        transcript.is_usage_pending = lines.is_usage_pending

    def transcribe_end(ending: asyncio.Task[ExitStatus]) -> None:
        has_finished = not (is_stopped or ending.result().failure)
        transcript.end(lines.end(ending.result().stderr_tail, has_finished=has_finished))

    is_stopped = False
    async with run_process_group(launch, session.terms.output, transcribe) as group:
        group.ending.add_done_callback(transcribe_end)
        transcript.catch_up = group.catch_up
        session.is_contacted.set()
        try:
            status = await asyncio.shield(group.ending)
        finally:
            is_stopped = not group.ending.done()
            tools.end()  # reject further calls before terminating the program
    return status.failure, status.code == PROVIDER_UNAVAILABLE or lines.is_provider_unavailable


def _mcp_variables(url: str, folder: Path, python: str) -> dict[str, str]:
    def write_config(name: str, **server: object) -> str:
        return _write_private_file(folder / name, json.dumps({"mcpServers": {"drillyard": server}}, indent=2))

    arguments = ["-I", str(shutil.copy(stdio_bridge.__file__, folder)), url]
    return {
        "DRILLYARD_MCP_URL": url,
        "DRILLYARD_MCP_CONFIG": write_config("mcp.json", type="stdio", command=python, args=arguments),
        "DRILLYARD_MCP_HTTP_CONFIG": write_config("mcp-http.json", type="http", url=url),
    }


def _write_private_file(path: Path, text: str) -> str:
    path.touch(mode=0o600)
    path.write_text(f"{text}\n", encoding="utf-8")
    return str(path)


def _expand_placeholders(word: str, variables: Mapping[str, str]) -> str:
    return _PLACEHOLDER.sub(lambda found: variables[_PLACEHOLDER_VARIABLES[found[1]]], word)
