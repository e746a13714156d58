"""An emulated store that starts and stops like TiKV 8.5.5, for testing Compose files and settings.

Like TiKV, it requires a high open file limit, waits one interval before its first heartbeat, and after SIGTERM waits
for its leaders to be evicted. The default emulated store skips all of this so that it starts and stops quickly on any
machine.
"""

from __future__ import annotations

import asyncio
import resource
import signal
import sys
import tomllib
from pathlib import Path
from typing import Any

from drillyard.emulator.host import flags
from drillyard.emulator.host.member import FatalServerError, ServerProcess, exit_process
from drillyard.emulator.tikv.configuration import FLAGS, TikvConfig
from drillyard.emulator.tikv.engine import Engine
from drillyard.emulator.tikv.heartbeats import HeartbeatSender
from drillyard.emulator.tikv.server import TikvServer, main


class StrictServer(TikvServer):
    def __init__(self, member: ServerProcess, configuration: TikvConfig) -> None:
        super().__init__(member, configuration)
        path = flags.parse_flags(FLAGS, sys.argv[1:])["config"]
        self._file: dict[str, Any] = tomllib.loads(Path(path).read_text("utf-8-sig")) if path else {}

    async def run(self) -> None:
        kv, raft = (self._file.get(table, {}).get("max-open-files", 40960) for table in ("rocksdb", "raftdb"))
        has_titan = self._file.get("rocksdb", {}).get("titan", {}).get("enabled", True)
        _require_open_file_limit(1000 + kv + (kv if has_titan else 0) + raft)
        await super().run()

    async def _send_store_heartbeats(self, heartbeats: HeartbeatSender, engine: Engine) -> None:
        if wait_s := flags.parse_duration(self._file.get("server", {}).get("graceful-shutdown-timeout", "20s")):
            self._member.loop.add_signal_handler(
                signal.SIGTERM, lambda: self._member.spawn(self._stop_after_leader_eviction(engine, wait_s), "stopping")
            )
        await asyncio.sleep(heartbeats.periods.store_s)
        await super()._send_store_heartbeats(heartbeats, engine)

    async def _stop_after_leader_eviction(self, engine: Engine, wait_s: float) -> None:
        self._log.info("receive signal 15, starting graceful shutdown...")
        deadline = self._member.loop.time() + wait_s
        while self._member.loop.time() < deadline:
            leaders = sum(replica.is_leader for replica in engine.store.replicas.values())
            if not leaders:
                break
            self._log.info("Waiting for leader eviction", leaders_count=leaders)
            await asyncio.sleep(1)
        await asyncio.sleep(0.2)
        signal.raise_signal(signal.SIGINT)  # SIGINT stops the store immediately


def _require_open_file_limit(needed: int) -> None:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    try:
        if 0 <= soft < needed:
            resource.setrlimit(resource.RLIMIT_NOFILE, (needed, max(hard, needed)))
    except (OSError, ValueError) as error:
        reason = f"the maximum number of open file descriptors is too small, got {soft}"
        raise FatalServerError(f"{reason}, expect greater or equal to {needed}") from error


if __name__ == "__main__":
    exit_process(main(server=StrictServer))
