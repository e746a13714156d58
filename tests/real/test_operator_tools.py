"""Tests the environment of an `exec:` operator: a sandbox with curl and pd-ctl, and a real Prometheus."""

from __future__ import annotations

import asyncio
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from compose_subject import docker

import drillyard
from drillyard.access import OperationContext
from drillyard.model.tape import TapeEventKind
from tests.support.program_run import ProgramRun, kill_during
from tests.support.waiting import until

ROOT = Path(__file__).parents[2]
PD_CTL = Path(os.environ.get("DRILLYARD_REAL_PD_DIR", ROOT / ".cache" / "real-pd")) / "pd-ctl"
IMAGE = "drillyard/base:local"
ON_CALL = """set -eu
home=$1 package=$2 member=$3
curl -fsS "$PD_ENDPOINT/pd/api/v1/stores" | grep '"count"'
pd-ctl -u "http://$PD_ENDPOINT" store | grep '"count"'
test -z "$(ls -A "$home" "$package" 2>/dev/null | grep -v -e : -e '^$')" || { echo files are seen; exit 1; }
test ! -e "/proc/$member" || { echo a member is seen; exit 1; }
echo "given: $GIVEN, other: ${OTHER-none}"
for _ in $(seq 300); do
    curl -fsS "$PROMETHEUS_URL/api/v1/query?query=sum(up)" | grep -q '"6"' && echo six members are scraped && break
    sleep 0.2
done
python3 -c '
import json, os, subprocess
server = json.load(open(os.environ["DRILLYARD_MCP_CONFIG"]))["mcpServers"]["drillyard"]
call = {"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": {"name": "nothing-wrong"}}
subprocess.run([server["command"], *server["args"]], input=json.dumps(call).encode(), check=True)'
"""


def program(script: str) -> Path:
    return Path(subprocess.run([ROOT / "scripts" / script], capture_output=True, text=True, check=True).stdout.strip())


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """Start a cluster, put the tools on PATH, and yield the folder that contains the Drillyard home directory."""
    made = tmp_path_factory.mktemp("operator")
    (made / "tools").mkdir()
    for tool in (PD_CTL, program("prometheus"), program("bubblewrap")):
        (made / "tools" / tool.name).symlink_to(tool)
    (made / "on-call.sh").write_text(ON_CALL)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", f"{made / 'tools'}:{os.environ['PATH']}")
        patch.setenv("DRILLYARD_HOME", str(made / "home"))
        with drillyard.cluster_sync(name="sandbox"):
            yield made


@pytest.mark.parametrize("kind", ["bubblewrap", "container"])
def test_a_sandbox_has_the_tools_and_hides_the_cluster_files(kind: str, folder: Path, monkeypatch) -> None:
    monkeypatch.setenv("DRILLYARD_SANDBOX_IMAGE", IMAGE if kind == "container" else "")
    monkeypatch.setenv("GIVEN", "yes")
    monkeypatch.setenv("OTHER", "secret")
    package = Path(drillyard.__file__).parent
    # both contain directories that must stay hidden
    options = {"sandbox_paths": [folder, package.parent], "sandbox_env": ["GIVEN"]}
    (folder / "output").unlink(missing_ok=True)

    async def scenario() -> tuple[ProgramRun, str]:
        async with OperationContext.for_home(folder / "home").open_cluster("sandbox") as cluster:
            member = (await cluster.refresh()).member("tikv0").pid
            words = ("sh", folder / "on-call.sh", folder / "home", package, member)
            run = ProgramRun(folder, *words, cluster=cluster, sandbox=True, prometheus=True, **options)
            return run, await run.operate()

    run, output = asyncio.run(scenario())
    assert [kind for kind, _ in run.events] == [TapeEventKind.CLAIM], output
    assert output.count('"count": 3') == 2
    assert "given: yes, other: none\nsix members are scraped" in output
    assert run.operator.separation.startswith(f"sandbox ({kind}")


def test_a_virtual_environment_works_in_the_sandbox(folder: Path, tmp_path: Path) -> None:
    (tmp_path / "agent.py").write_text("import click, os\nprint(os.getuid())")
    assert shutil.which("bwrap")
    assert asyncio.run(ProgramRun(tmp_path, sys.executable, tmp_path / "agent.py", sandbox=True).operate()) == "1000\n"


def test_the_container_ends_when_drillyard_is_killed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DRILLYARD_SANDBOX_IMAGE", IMAGE)
    script = "trap '' TERM; dirname $DRILLYARD_TASK_FILE; sleep 100"

    def containers(output: str) -> str:
        return output and docker("ps", "--all", "--quiet", "--filter", f"volume={output.strip()}")

    output = kill_during(tmp_path, script, containers, sandbox=True)
    until(lambda: not containers(output), timeout_s=60)
    shutil.rmtree(output.strip())
