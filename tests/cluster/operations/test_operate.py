"""Tests that an operation on a member is rejected up front if the runtime does not support it."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest
from stub_cluster import StubCluster

from drillyard.errors import NotSupported
from drillyard.model.deployment import Operation
from drillyard.operations.operate import operate


def test_unsupported_operation_is_rejected_up_front(tmp_path: Path) -> None:
    async def run() -> None:
        async with StubCluster(tmp_path) as stub:
            stub.runtime.abilities = frozenset(Operation) - {Operation.PAUSE}
            with pytest.raises(NotSupported) as raised:
                await operate(stub.access(), Operation.PAUSE, "tikv1")
            assert raised.value.problem == "the stub runtime cannot pause a member"
            assert raised.value.fix == "supported operations: start, stop, restart, kill, resume"
            assert stub.runtime.operated == []
            assert (await operate(stub.access(), Operation.KILL, "tikv1")).name == "tikv1"
            assert stub.runtime.operated == [("kill", "tikv1")]

    asyncio.run(run())
