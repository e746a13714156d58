"""Records a PD member's data directory as a fixture for upgrade tests.

    python tests/cluster/emulator/pd/record_pd_format.py FILE.tar.xz

When the on-disk format version is raised, run this with the repository and the previous release's `src` on
PYTHONPATH, and save the archive under recorded/.
"""

from __future__ import annotations

import asyncio
import sys
import tarfile
import tempfile
from pathlib import Path

from drillyard.wire import pdpb
from drillyard.wire.services import PD
from tests.support.fake_stores import FakeStores
from tests.support.pd_processes import PdProcesses

PORTS = (23790, 23800)  # fixed, because the member ID is derived from the peer address
FOREVER_S = (1 << 63) - 1
COLLECTED = 1100  # enough commands to trigger a snapshot
LEFT_OUT = ("drillyard.reserve", "drillyard.lock", "LOG")  # reserved space, a PID and RocksDB's log


async def fill(servers: PdProcesses) -> None:
    stores = FakeStores(servers.client_ports, [f"127.0.0.1:3{place}160" for place in range(3)])
    try:
        await stores.join()
        for service, safe_point in ((b"backup", 400), (b"gc_worker", 300)):
            request = pdpb.UpdateServiceGCSafePointRequest(service_id=service, TTL=FOREVER_S, safe_point=safe_point)
            await stores.pd.call(PD.UpdateServiceGCSafePoint, request)
        for safe_point in range(1, COLLECTED + 1):
            await stores.pd.call(PD.UpdateGCSafePoint, pdpb.UpdateGCSafePointRequest(safe_point=safe_point))
    finally:
        await stores.close()


def record(file: Path) -> None:
    with tempfile.TemporaryDirectory() as home:
        servers = PdProcesses(Path(home), 1)
        servers.client_ports, servers.peer_ports = [PORTS[0]], [PORTS[1]]
        servers.start()
        try:
            servers.wait_for_leader()
            asyncio.run(fill(servers))
        finally:
            servers.close()
        with tarfile.open(file, "w:xz") as archive:
            archive.add(
                Path(home) / "pd0", "pd0", filter=lambda info: None if Path(info.name).name in LEFT_OUT else info
            )


if __name__ == "__main__":
    record(Path(sys.argv[1]))
