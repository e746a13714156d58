"""Test that protobuf messages in PD's errors are formatted as Go formats them."""

from __future__ import annotations

from drillyard.emulator.placement.go_text import go_text
from drillyard.wire import metapb


def test_a_store() -> None:
    store = metapb.Store(
        id=1,
        address="127.0.0.1:31160",
        state=metapb.Offline,
        labels=[metapb.StoreLabel(key="zone", value="z1"), metapb.StoreLabel(key="host", value="h1")],
        physically_destroyed=True,
    )
    assert go_text(store) == (
        'id:1 address:"127.0.0.1:31160" state:Offline labels:<key:"zone" value:"z1" > '
        'labels:<key:"host" value:"h1" > physically_destroyed:true '
    )
    assert go_text(metapb.Store()) == ""
    assert go_text(None) == "<nil>"
