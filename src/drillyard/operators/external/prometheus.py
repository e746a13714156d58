"""Runs a real Prometheus server on loopback for one trial.

The server scrapes every member, including members added during the trial, and loads Drillyard's alerting rules.
Each `instance` label is the address that the member advertises, so that a program can match PD's stores with metrics.
"""

from __future__ import annotations

import asyncio
import os
import shutil
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress
from pathlib import Path
from tempfile import TemporaryDirectory

from drillyard.access import ClusterAccess
from drillyard.clients.calls import CallFailed
from drillyard.clients.http import HttpClient
from drillyard.errors import DrillyardError, Misuse, StartRefused
from drillyard.monitoring.rules import alert_rules
from drillyard.monitoring.scraping import METRICS_ENDPOINT, scrape_config
from drillyard.operations.status import scrape_tls
from drillyard.operators.external.process_group import ExitStatus, make_local_launch, run_process_group
from drillyard.system.http_server import LOOPBACK
from drillyard.system.waiting import Deadline, poll_until

INTERVAL_S = 5
START_TIMEOUT_S, REQUEST_TIMEOUT_S = 60.0, 5.0


def find_binary() -> str:
    """Return the path of the Prometheus binary. Raises Misuse if it is not on the PATH."""
    found = shutil.which("prometheus")
    if found is None:
        raise Misuse("`prometheus` was not found on the PATH", "install Prometheus, or omit --prometheus")
    return found


@asynccontextmanager
async def run_prometheus(binary: str, cluster: ClusterAccess) -> AsyncIterator[str]:
    """Run Prometheus and yield its URL once it is ready. Raises StartRefused if it fails to start."""
    with TemporaryDirectory(prefix="drillyard-prometheus-", ignore_cleanup_errors=True) as made:
        folder, address = Path(made), _free_address()
        config, log = _Config(cluster, folder), folder / "log"
        await config.update_targets()
        flags = (f"--config.file={config.path}", f"--web.listen-address={address}", "--web.enable-lifecycle")
        launch = make_local_launch((binary, *flags, f"--storage.tsdb.path={folder / 'data'}"), os.environ, folder)
        log.touch(mode=0o600)
        with closing(HttpClient(address)) as client, log.open(errors="replace") as written:
            async with run_process_group(launch, log) as group:
                ending = group.ending
                await poll_until(
                    lambda: _is_ready_or_exited(client, ending),
                    Deadline.after(cluster.clock, START_TIMEOUT_S),
                    poll_s=0.2,
                )
                if ending.done() or not await _is_ready_or_exited(client, ending):
                    last = "".join(written.readlines()[-1:]).strip()
                    raise StartRefused(f"Prometheus did not start: {last}", f"check that `{binary} --version` works")
                following = asyncio.create_task(_keep_targets_updated(config, client))
                try:
                    yield f"http://{address}"
                finally:
                    following.cancel()


def _free_address() -> str:
    with socket.create_server((LOOPBACK, 0)) as probe:
        return f"{LOOPBACK}:{probe.getsockname()[1]}"


async def _is_ready_or_exited(client: HttpClient, ending: asyncio.Task[ExitStatus]) -> bool | None:
    """Return True once Prometheus is ready or has exited, and None while it is still starting."""
    with suppress(CallFailed):
        if ending.done() or (await client.get("/-/ready", timeout_s=REQUEST_TIMEOUT_S)).status == 200:
            return True
    return None


async def _keep_targets_updated(config: _Config, client: HttpClient) -> None:
    is_stale = False
    while True:
        await asyncio.sleep(INTERVAL_S)
        with suppress(DrillyardError):  # retried on the next iteration
            if is_stale := await config.update_targets() or is_stale:
                is_stale = (await client.send("POST", "/-/reload", timeout_s=REQUEST_TIMEOUT_S)).status != 200


class _Config:
    """The Prometheus configuration file. A stopped container remains a scrape target at its last known address."""

    def __init__(self, cluster: ClusterAccess, folder: Path) -> None:
        self.path = folder / "prometheus.yaml"
        self._rules = folder / "rules.yaml"
        self._rules.write_text(alert_rules(INTERVAL_S), encoding="utf-8")
        self._cluster = cluster
        self._last_addresses: dict[str, str] = {}
        self._text = ""

    async def update_targets(self) -> bool:
        """Update the scrape targets in the file. Return True if the file changed."""
        deployment = await self._cluster.refresh()
        reach = await self._cluster.connect()
        advertised = {one.name: one.addresses[METRICS_ENDPOINT[one.role].value] for one in deployment.members}
        for name, address in advertised.items():
            with suppress(OSError):
                self._last_addresses[name] = reach.resolve_address(address)
        known = [member for member in deployment.members if member.name in self._last_addresses]
        targets = {
            role: {one.name: self._last_addresses[one.name] for one in known if one.role is role}
            for role in METRICS_ENDPOINT
        }
        text = scrape_config(
            deployment.name, targets, INTERVAL_S, None, str(self._rules), scrape_tls(targets), advertised
        )
        has_changed, self._text = text != self._text, text
        if has_changed:
            self.path.write_text(text, encoding="utf-8")
        return has_changed
