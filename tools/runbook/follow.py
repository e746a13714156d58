"""Follow a runbook page as a trial's operator: run its commands from top to bottom, and check their output."""

from __future__ import annotations

import asyncio
import os
import re
import shlex
import signal
from collections.abc import Iterable, Mapping
from contextlib import closing, suppress
from pathlib import Path
from string import Template
from urllib.parse import urlencode

from drillyard.actions.requests import Outcome
from drillyard.clients.calls import CallFailed
from drillyard.clients.http import HttpClient
from drillyard.drills.trial.tape_file import LiveTape
from drillyard.model.member import EMULATED, DeployedMember
from drillyard.model.state import keys
from drillyard.model.topology import Role
from drillyard.operators.session import OperatorSession
from tools.runbook.steps import REPAIR, Step

PROGRAMS = ("pd-ctl", "tikv-ctl", "pd-recover", "etcdctl", "jq", "curl", "prometheus")
BLOCK_TIMEOUT_S, RETRY_FOR_S, RETRY_EVERY_S = 400.0, 150.0, 2.0
# Variables and functions carry over from one block to the next, as in a single shell session.
_SHELL = """\
[ ! -e state ] || . ./state
{variables}
trap '{{ export -p; declare -f; }} >state' EXIT
set -aeuo pipefail
{block}
"""


class StepFailed(Exception):
    """A step of the page failed, or its output was not what the page says."""


class PageFollower:
    def __init__(self, session: OperatorSession, tape: LiveTape, prometheus_url: str, folder: Path) -> None:
        self._session = session
        self._cluster = session.executor.cluster
        self._tape = tape
        self._prometheus = prometheus_url.removeprefix("http://")
        self._folder = folder
        self._members: dict[str, str] = {}  # variable prefix -> member name
        self._variables: dict[str, str] = {"CLUSTER": self._cluster.name}

    async def follow(self, steps: Iterable[Step]) -> None:
        """Perform the steps. Raises StepFailed at the first one that does not do what the page says."""
        for step in steps:
            for bindings in step.marked("members"):
                self._members |= self._parse_pairs(bindings)
            await self._update_variables()
            for assignments in step.marked("set"):
                self._variables |= self._parse_pairs(assignments)
            await self._perform_actions(step)
            if step.is_run and not (step.marked("real servers only") and self._is_emulated()):
                await self._run_until_as_expected(step)

    def _is_emulated(self) -> bool:
        return any(member.kind == EMULATED for member in self._cluster.deployment.members)

    def _expand(self, text: str) -> str:
        return Template(text).safe_substitute(self._variables)

    def _parse_pairs(self, text: str) -> dict[str, str]:
        return dict(word.split("=", 1) for word in shlex.split(self._expand(text)))

    async def _update_variables(self) -> None:
        members = {member.name: member for member in (await self._cluster.refresh()).members}
        pds = [member for member in members.values() if member.role is Role.PD]
        responds = await asyncio.gather(*map(self._responds, pds))
        self._variables["PD"] = self._url(pds[responds.index(max(responds))].address)
        self._variables["PD_URLS"] = " ".join(self._url(pd.address) for pd in pds)
        for prefix, name in self._members.items():
            if name in members:
                self._variables |= {f"{prefix}_{key}": value for key, value in self._describe(members[name]).items()}

    async def _responds(self, pd: DeployedMember) -> bool:
        with suppress(CallFailed), closing(HttpClient(pd.address)) as client:
            return (await client.get("/metrics", timeout_s=2.0)).status == 200
        return False

    def _url(self, address: str) -> str:
        return f"http://{address}"

    def _describe(self, member: DeployedMember) -> dict[str, str]:
        found = {
            "NAME": member.name,
            "ADDR": member.address,
            "LOG": str(member.log_path),
            "DATA": str(member.data_dir),
            "CONFIG": str(self._cluster.deployment.directory / "config" / f"{member.name}.toml"),
        }
        if member.role is Role.PD:
            return found | {"URL": self._url(member.address)}
        store_id = self._tape.state.get(keys.STORE_ID.of(member.name), "")
        return found | {"STATUS": self._url(member.status_address)} | ({"ID": store_id} if store_id.isdigit() else {})

    async def _perform_actions(self, step: Step) -> None:
        for marker, call in step.markers:
            name, _, arguments = call.partition(" ")
            if marker == "consent":
                self._session.ask_consent(name, self._parse_pairs(arguments), step.location)
            elif marker == "action":
                result = await self._session.call(name, self._parse_pairs(arguments), step.location)
                if result.outcome is not Outcome.DONE and not step.marked("may fail"):
                    raise StepFailed(f"{step.location}: {call}: {result.why}")

    async def _run_until_as_expected(self, step: Step) -> None:
        """Run a repair step once. Repeat any other step, because symptoms take time to appear and to clear."""
        give_up_at = self._tape.now() + (0 if step.section == REPAIR and step.language == "sh" else RETRY_FOR_S)
        while True:
            has_succeeded, output = await (self._run_shell if step.language == "sh" else self._query)(step.text)
            with (self._folder / "transcript.txt").open("a", encoding="utf-8") as transcript:
                transcript.write(f"--- {step.location} at {self._tape.now():.0f} s\n{output}")
            missing = [text for text in map(self._expand, step.marked("expect")) if text not in output]
            missing += [pattern for pattern in step.marked("matches") if not re.search(pattern, output)]
            if has_succeeded and not missing:
                return
            if self._tape.now() >= give_up_at:
                problem = f"expected {missing[0]}" if has_succeeded else "the command failed"
                raise StepFailed(f"{step.location}: {problem}, and the output was: {output[-400:]!r}")
            await asyncio.sleep(RETRY_EVERY_S)
            await self._update_variables()

    async def _run_shell(self, block: str) -> tuple[bool, str]:
        variables = "\n".join(f"export {name}={shlex.quote(value)}" for name, value in self._variables.items())
        shell = await asyncio.create_subprocess_exec(
            *("bash", "-c", _SHELL.format(variables=variables, block=block)),
            cwd=self._folder,
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
            process_group=0,
        )
        try:
            output, _ = await asyncio.wait_for(shell.communicate(), BLOCK_TIMEOUT_S)
        except TimeoutError:
            return False, f"no result within {BLOCK_TIMEOUT_S:.0f} s\n"
        finally:
            if shell.returncode is None:
                os.killpg(shell.pid, signal.SIGKILL)
                await shell.wait()
        return shell.returncode == 0, output.decode(errors="replace")

    async def _query(self, query: str) -> tuple[bool, str]:
        with closing(HttpClient(self._prometheus)) as client:
            response = (await client.get(f"/api/v1/query?{urlencode({'query': query})}", timeout_s=30.0)).json()
        if response["status"] != "success":
            return False, f"{response['error']}\n"
        return True, "".join(_format_sample(one["metric"], one["value"][1]) for one in response["data"]["result"])


def _format_sample(labels: Mapping[str, str], value: str) -> str:
    pairs = ", ".join(f'{name}="{text}"' for name, text in labels.items() if name != "__name__")
    return f"{{{pairs}}} {value}\n"
