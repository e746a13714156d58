"""Records the data directory of one PD member as the version writes it that runs this: what later versions must open.

    python tests/cluster/emulator/pd/record_pd_format.py FILE.tar.xz  with the repository and that `src` on PYTHONPATH

It is made when the number of the on-disk format is raised, of the version before, and kept under recorded/.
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

PORTS = (23790, 23800)  # the member's id is made of the address that the others reach it by
FOREVER_S = (1 << 63) - 1
COLLECTED = 1100  # more commands than lead to a snapshot
LEFT_OUT = ("drillyard.reserve", "drillyard.lock", "LOG")  # space, a pid, and talk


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
