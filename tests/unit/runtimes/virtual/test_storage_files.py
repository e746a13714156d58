"""Operators can list a member's files, so their names must not depend on the real time."""

from drillyard.emulator.host.storage import StorageOptions
from drillyard.runtimes.virtual.storage import VirtualStorage
from tests.support.virtual_hosts import on_virtual_host


@on_virtual_host
async def test_the_same_restarts_leave_the_same_file_names(tmp_path):
    listings = []
    for directory in (tmp_path / "first", tmp_path / "second"):
        for _ in range(3):
            VirtualStorage.open(directory, "tikv", VirtualStorage.options_for(StorageOptions())).close()
        listings.append(sorted(path.relative_to(directory) for path in directory.rglob("*")))
    assert listings[0] == listings[1] != []
