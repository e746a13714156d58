"""Records a store's data directory as a fixture for upgrade tests.

    python tests/cluster/emulator/tikv/record_format.py FILE.tar.xz

When the on-disk format version is raised, run this with the repository and the previous release's `src` on
PYTHONPATH, and save the archive under recorded/.
"""

from __future__ import annotations

import sys
import tarfile
import tempfile
from pathlib import Path

from tikv_cluster import Cluster

from drillyard.wire import kvrpcpb
from drillyard.wire.services import TIKV
from tests.support.fake_pd import FakePd
from tests.support.tikv_members import TikvProcess
from tests.support.waiting import until

PAIRS = {b"k%03d" % number: b"value %d" % number for number in range(200)}
DELETED = b"k100"
LEFT_OUT = ("drillyard.reserve", "drillyard.lock", "LOG")  # reserved space, a PID and RocksDB's log


def record(file: Path) -> None:
    from tests.support.tikv_members import call

    with tempfile.TemporaryDirectory() as home, FakePd() as pd:
        member = TikvProcess(Path(home), pd.endpoints).start()
        try:
            until(lambda: pd.snapshot(lambda mind: mind.leader), "the region has a leader")
            place = Cluster(pd, [member]).place()
            pairs = [kvrpcpb.KvPair(key=key, value=value) for key, value in PAIRS.items()]
            put = kvrpcpb.RawBatchPutRequest(context=place.context(), pairs=pairs)
            assert not call(place.address, TIKV.RawBatchPut, put).HasField("region_error")
            delete = kvrpcpb.RawDeleteRequest(context=place.context(), key=DELETED)
            assert not call(place.address, TIKV.RawDelete, delete).HasField("region_error")
        finally:
            member.kill()
        with tarfile.open(file, "w:xz") as archive:
            archive.add(
                Path(home) / "data", "data", filter=lambda info: None if Path(info.name).name in LEFT_OUT else info
            )


if __name__ == "__main__":
    record(Path(sys.argv[1]))
