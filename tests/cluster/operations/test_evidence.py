"""Tests for evidence bundles of the stub cluster: their contents, redaction, and which exits trigger one."""

from __future__ import annotations

import asyncio
import html
import json
import tarfile
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import TypeVar

from stub_cluster import StubCluster

from drillyard.errors import RuntimeRefusal
from drillyard.evidence import save as evidence
from drillyard.health.report import Diagnosis
from drillyard.model.member import Exit
from drillyard.model.topology import Role
from drillyard.operations.up import diagnose

T = TypeVar("T")


def with_stubs(directory: Path, act: Callable[[StubCluster], Awaitable[T]]) -> T:
    async def run() -> T:
        async with StubCluster(directory) as stub:
            return await act(stub)

    return asyncio.run(run())


async def save(stub: StubCluster, reason: str = "why") -> Path:
    scene = evidence.BundleSubject(reason, await stub.runtime.deployment("stub"))
    return await evidence.save(stub.access().runtime, scene, time.time())


async def save_new_exits(stub: StubCluster) -> str:
    return await evidence.save_unrecorded_exits(
        stub.access().runtime, await stub.runtime.deployment("stub"), time.time()
    )


def test_secrets_are_redacted_from_files_and_archive(tmp_path: Path) -> None:
    async def act(stub: StubCluster) -> Path:
        member = (await stub.runtime.deployment("stub")).member("tikv1")
        member.log_path.write_text('[INFO] ["config"] [password="hunter2"]\n[ERROR] ["x"] [url=http://u:hunter2@h/]\n')
        stub.runtime.change("tikv1", argv=("tikv-server", "--auth-token", "hunter2"))
        stub.world.bodies["/pd/api/v1/config"] = (200, b'{"security": {"api-key": "hunter2"}}')
        return await save(stub)

    bundle = with_stubs(tmp_path, act)
    for path in bundle.rglob("*"):
        assert path.is_dir() or b"hunter2" not in path.read_bytes(), path
    with tarfile.open(bundle.with_name(f"{bundle.name}.tar.gz")) as archive:
        for name in archive.getnames():
            file = archive.extractfile(name) if archive.getmember(name).isfile() else None
            assert file is None or b"hunter2" not in file.read(), name
    assert '"api-key": "[redacted]"' in (bundle / "pd" / "pd0.txt").read_text()
    assert json.loads((bundle / "bundle.json").read_text())["redacted"] == 6, "argv: 1, log: 2, PD: 3"
    assert "6 secrets were redacted" in (bundle / "index.html").read_text()


def test_bundle_is_saved_despite_a_runtime_error(tmp_path: Path) -> None:
    async def act(stub: StubCluster) -> Path:
        async def refuse(name: str) -> dict[str, bytes]:
            raise RuntimeRefusal("no daemon answers", "start it")

        stub.runtime.diagnostics = refuse  # type: ignore[method-assign]
        return await save(stub)

    bundle = with_stubs(tmp_path, act)
    assert "no daemon answers; start it" in (bundle / "runtime-refused.txt").read_text()
    assert len(json.loads((bundle / "members.json").read_text())) == 6
    assert "6 of 6 members running" in (bundle / "index.html").read_text()
    assert "contains no log for this member" in (bundle / "members" / "tikv1.html").read_text()


def test_unexpected_exit_is_saved_once_with_its_cause(tmp_path: Path) -> None:
    async def act(stub: StubCluster) -> tuple[str, str, str, str]:
        nothing = await save_new_exits(stub)
        member = (await stub.runtime.deployment("stub")).member("tikv1")
        member.log_path.write_text('[INFO] ["Welcome to TiKV"]\n[FATAL] ["cluster ID mismatch, local 1 != remote 2"]\n')
        stub.runtime.end("tikv1", Exit(1, None, asked=False, at=time.time()))
        first = await save_new_exits(stub)
        return nothing, first, await save_new_exits(stub), await save_after_second_exit(stub)

    async def save_after_second_exit(stub: StubCluster) -> str:
        """Save an exit that predates the first bundle, as if it had happened while that bundle was being written."""
        stub.runtime.end("tikv2", Exit(2, None, asked=False, at=time.time() - 3600))
        return await save_new_exits(stub)

    nothing, first, again, second = with_stubs(tmp_path, act)
    assert (nothing, again) == ("", "")
    assert second not in ("", first)
    told = json.loads((Path(first) / "bundle.json").read_text())
    assert (told["reason"], told["text"]) == ("unasked-end", "stub: tikv1 exited: exit code 1, unexpected")
    assert told["causes"]["tikv1"]["name"] == "cluster-id-mismatch"
    assert set(told["causes"]["tikv1"]) == {"name", "text", "data", "mend", "members"}, "these JSON keys are public"
    page = (Path(first) / "index.html").read_text()
    assert "tikv1 has data from a different cluster" in page
    assert "<code>pd-recover</code>" in page, "the report must include the fix"


def test_requested_exits_and_damaged_bundles_are_ignored(tmp_path: Path) -> None:
    async def act(stub: StubCluster) -> tuple[str, str]:
        stub.runtime.end("tikv0", Exit(0, None, asked=True, at=time.time()))
        asked = await save_new_exits(stub)
        stub.runtime.end("tikv1", Exit(1, None, asked=False, at=time.time()))
        (Path(await save_new_exits(stub)) / "members.json").write_text("{")
        return asked, await save_new_exits(stub)

    asked, after_damage = with_stubs(tmp_path, act)
    assert asked == ""
    assert after_damage, "an unreadable bundle must not count as a record of the exit"


def test_diagnosis_covers_all_checks_and_members(tmp_path: Path) -> None:
    async def act(stub: StubCluster) -> Diagnosis:
        stub.world.own_health["pd1"] = False
        stub.world.store_state["tikv2"] = "Disconnected"
        return await diagnose(stub.access())

    diagnosis = with_stubs(tmp_path, act)
    trouble = diagnosis.report.trouble
    assert trouble is not None
    assert diagnosis.page is not None
    assert trouble.evidence == diagnosis.evidence == str(diagnosis.page.parent)
    page = html.unescape(diagnosis.page.read_text())
    for said in (trouble.text, "pd1 reports itself unhealthy", "tikv2 is Disconnected, not Up", "data-path"):
        assert said in page
    for role in Role:
        for number in range(3):
            assert (diagnosis.page.parent / "members" / f"{role.value}{number}.html").exists()


def test_a_diagnosis_of_a_healthy_cluster_says_so(tmp_path: Path) -> None:
    diagnosis = with_stubs(tmp_path, lambda stub: diagnose(stub.access()))
    assert diagnosis.report.is_ready
    assert diagnosis.page is not None
    assert (
        "stub is healthy: 6 of 6 health checks pass (emulated PD 8.1.0, emulated TiKV 8.1.0)"
        in diagnosis.page.read_text()
    )
