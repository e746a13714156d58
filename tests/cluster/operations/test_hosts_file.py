"""Tests for adding member names to a hosts file, replacing them, and removing them on `down`."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest
from stub_cluster import StubCluster

from drillyard.access import OperationContext
from drillyard.errors import Misuse, NotSupported, RuntimeRefusal
from drillyard.health.report import DownReport
from drillyard.model.deployment import ContainerNetwork
from drillyard.operations import hosts_file, operate
from drillyard.operations.hosts_file import BEGIN, END, format_block, remove_marked_blocks
from drillyard.runtimes.contract import UpRequest

OWN = "127.0.0.1 localhost\r\n# mine: \udcff\n"
A, B = Path("/home/a"), Path("/home/b")


@pytest.fixture
def file(tmp_path: Path) -> Path:
    path = tmp_path / "hosts"
    path.write_text(OWN, errors="surrogateescape", newline="")
    return path


def text_of(path: Path) -> str:
    with path.open(errors="surrogateescape", newline="") as file:
        return file.read()


def test_blocks_are_removed_and_nothing_else() -> None:
    a, b = format_block(A, {"pd0": "127.0.0.2"}), format_block(B, {"pd0": "127.0.0.3"})
    assert remove_marked_blocks(f"{OWN}{a}last\n{b}") == f"{OWN}last\n"
    assert remove_marked_blocks(f"{a}{OWN}{b}", A) == f"{OWN}{b}"
    for text in (f"{BEGIN} {A}\n127.0.0.1 localhost\n", f"{BEGIN} {A}\n{b}"):
        with pytest.raises(Misuse, match="no matching '# drillyard: end'"):
            remove_marked_blocks(text)
    assert remove_marked_blocks(f"{END}\n") == f"{END}\n"


def test_a_second_deployment_takes_the_place_of_the_first(tmp_path: Path, file: Path) -> None:
    async def run() -> None:
        for number in (2, 3):
            directory = tmp_path / str(number)
            async with StubCluster(directory) as stub:
                stub.runtime.network = ContainerNetwork("net", {"pd0": f"127.0.0.{number}"})
                await hosts_file.write(stub.access(), file)
                block = format_block(directory, {"pd0": f"127.0.0.{number}"})
                assert text_of(file) == OWN + block

    asyncio.run(run())
    hosts_file.remove(file)
    assert text_of(file) == OWN


def test_cluster_without_container_network_is_rejected(tmp_path: Path, file: Path) -> None:
    async def run() -> None:
        async with StubCluster(tmp_path) as stub:
            with pytest.raises(NotSupported, match="run directly on this machine"):
                await hosts_file.write(stub.access(), file)

    asyncio.run(run())
    assert text_of(file) == OWN


def test_down_removes_the_names_of_its_own_deployment(tmp_path: Path, file: Path) -> None:
    scope = OperationContext.for_home(tmp_path / "home")

    def down(name: str) -> DownReport:
        return asyncio.run(operate.down(scope.open_cluster(name)))

    a, b = (asyncio.run(scope.runtime.prepare(UpRequest(name))).directory for name in ("a", "b"))
    for directory in (a, b):
        (directory / hosts_file.MODIFIED_FILES_LIST).write_text(f"{file}\n/nowhere/hosts\n")
    block = format_block(b, {"pd0": "127.0.0.2"})
    file.write_text(block)
    assert down("a").is_clean
    assert text_of(file) == block, "the block belongs to another cluster"
    file.write_text(f"{BEGIN} {b}\n")
    report = down("b")
    assert not report.is_clean
    assert f"member host names in {file}" in report.left[0]
    file.write_text(block)
    assert down("b").is_clean
    assert text_of(file) == ""


def test_error_includes_path_of_unwritable_file(tmp_path: Path) -> None:
    (tmp_path / "hosts").mkdir()
    with pytest.raises(RuntimeRefusal, match=r"cannot modify .*/hosts:"):
        hosts_file.remove(tmp_path / "hosts")
