"""An operator that is a program, in any language. It is started for each trial, and ends with it.

It finds its task, its session and the cluster in variables, and placeholders put some of them into its arguments.
Nothing of that names the drill. A program that fails is on the tape.
"""

from __future__ import annotations

import json
import re
import secrets
import shlex
import shutil
from collections.abc import Callable, Mapping, Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass
from importlib import import_module
from pathlib import Path
from tempfile import TemporaryDirectory

from drillyard.access import ClusterAccess
from drillyard.errors import Misuse
from drillyard.model.tape import CrashEvent
from drillyard.model.topology import Role
from drillyard.operators.external import prometheus
from drillyard.operators.external.process_group import running
from drillyard.operators.external.sandbox import Place
from drillyard.operators.session import OperatorSession
from drillyard.operators.tools import SessionTools
from drillyard.operators.transports import http_api, stdio_bridge

SESSION_VARIABLES = ("DRILLYARD_SESSION", "DRILLYARD_DESK")  # the second is the released name
_PLACEHOLDER = re.compile(r"(?<!\$)\{(task|task_file|mcp_url|mcp_config|mcp_http_config)\}")  # of DRILLYARD_TASK, …


def words_of(command: str) -> list[str]:
    """Raises Misuse."""
    fix = "give a command, such as 'exec:python3 my-operator.py'"
    try:
        words = shlex.split(command)
    except ValueError as error:
        raise Misuse(f"{command!r} is not a command: {error}", fix) from None
    if not words:
        raise Misuse("exec: needs a command", fix)
    return words


def load_mcp(*, is_needed: bool) -> bool:
    """Whether the extra `transports.mcp` is installed. The import takes a second, so it is done before a trial. Raises Misuse."""
    try:
        import_module("drillyard.operators.transports.mcp")
    except ImportError as error:
        if is_needed:
            raise Misuse(f"the MCP server needs more packages ({error})", "pip install 'drillyard[mcp]'") from error
        return False
    return True


def names_mcp(words: Sequence[str]) -> bool:
    return any(name.startswith("mcp") for word in words for name in _PLACEHOLDER.findall(word))


@dataclass(frozen=True, slots=True)
class Program:
    """`notify` is called when the program ends early."""

    words: Sequence[str]
    place: Place
    notify: Callable[[str], None]
    has_mcp: bool = False
    prometheus: str | None = None  # its binary

    async def operate(self, session: OperatorSession) -> None:
        tools, name = SessionTools(session), self.words[0]
        async with AsyncExitStack() as stack:
            folder = Path(stack.enter_context(TemporaryDirectory(prefix="drillyard-", ignore_cleanup_errors=True)))
            variables = await self._serve(stack, tools, folder)
            launch = self.place.launch([_filled(word, variables) for word in self.words], variables, folder)
            ending = await stack.enter_async_context(running(launch, session.terms.output))
            stack.callback(tools.end)  # before the program is asked to end
            session.is_contacted.set()
            failure = await ending
        if failure:
            session.record(CrashEvent(error=f"{name}: {failure}"))
        if failure and session.terms.output:
            self.notify(f"{name} failed ({failure}); its output is kept beside the tape")
        elif not failure and not session.is_claimed.is_set():
            self.notify(f"{name} has exited; the trial goes on until its result is certain")

    async def _serve(self, stack: AsyncExitStack, tools: SessionTools, folder: Path) -> dict[str, str]:
        """Starts what the program can use, and gives its variables."""
        session, cluster = tools.session, tools.session.executor.cluster
        address = await stack.enter_async_context(http_api.serving(session, tools))
        variables = dict.fromkeys(SESSION_VARIABLES, address)
        variables |= {} if session.terms.is_virtual else await _cluster_variables(cluster)
        variables["DRILLYARD_TASK"] = session.terms.task
        variables["DRILLYARD_TASK_FILE"] = _write(folder / "task.txt", session.terms.task)
        if self.has_mcp:
            from drillyard.operators.transports.mcp import TrialServer

            server = TrialServer(session.causes)
            url = await stack.enter_async_context(server.serving(path=f"/{secrets.token_urlsafe(16)}/mcp"))
            stack.enter_context(server.trial(tools))
            variables |= _mcp_variables(url, folder, self.place.python)
        if self.prometheus:
            variables["PROMETHEUS_URL"] = await stack.enter_async_context(prometheus.serving(self.prometheus, cluster))
        return variables


async def _cluster_variables(cluster: ClusterAccess) -> dict[str, str]:
    """PD at addresses that this machine reaches. A published port stays the same when its container restarts."""
    deployment = await cluster.refresh()
    reach, network, endpoints = await cluster.connect(), deployment.network, []
    published = network.published if network else {}
    for pd in deployment.of_role(Role.PD):
        with suppress(OSError):  # a container that does not run
            endpoints.append(published.get(pd.address) or reach.dial(pd.address))
    variables = {"PD_ENDPOINT": "".join(endpoints[:1]), "PD_ENDPOINTS": ",".join(endpoints)}
    return variables | ({"COMPOSE_PROJECT_NAME": network.project} if network and network.project else {})


def _mcp_variables(url: str, folder: Path, python: str) -> dict[str, str]:
    def config(name: str, **server: object) -> str:
        return _write(folder / name, json.dumps({"mcpServers": {"drillyard": server}}, indent=2))

    arguments = ["-I", str(shutil.copy(stdio_bridge.__file__, folder)), url]
    return {
        "DRILLYARD_MCP_URL": url,
        "DRILLYARD_MCP_CONFIG": config("mcp.json", type="stdio", command=python, args=arguments),
        "DRILLYARD_MCP_HTTP_CONFIG": config("mcp-http.json", type="http", url=url),
    }


def _write(path: Path, text: str) -> str:
    path.touch(mode=0o600)
    path.write_text(f"{text}\n", encoding="utf-8")
    return str(path)


def _filled(word: str, variables: Mapping[str, str]) -> str:
    return _PLACEHOLDER.sub(lambda found: variables[f"DRILLYARD_{found[1].upper()}"], word)
