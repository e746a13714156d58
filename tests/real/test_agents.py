"""Runs the manual's command lines for Claude Code, Codex and mini-swe-agent, unmodified, with a scripted model.

Each runs with an empty environment and home directory, in a network namespace that has only loopback. Requires root.
"""

import json
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from drillyard.drills.operator_output import read_operator_output
from drillyard.model.transcript import Call
from tests.support import scripted_model

pytestmark = pytest.mark.timeout(600)

ROOT = Path(__file__).parents[2]
GUIDE = (ROOT / "docs/guides/run-existing-agents.md").read_text()
PORT = 8000
VARIABLES = {
    "ANTHROPIC_BASE_URL": f"http://127.0.0.1:{PORT}",
    "ANTHROPIC_API_KEY": "none",
    "CLAUDE_CODE_DISABLE_NONESSENTIAL_TRAFFIC": "1",
    "CLAUDE_CODE_MAX_RETRIES": "1",
    "OPENAI_BASE_URL": f"http://127.0.0.1:{PORT}/v1",
    "OPENAI_API_KEY": "none",
    "LITELLM_LOCAL_MODEL_COST_MAP": "True",
    "MSWEA_CONFIGURED": "true",
    "MSWEA_COST_TRACKING": "ignore_errors",
}
CODEX_CONFIG = f"""
model = "scripted"
model_provider = "scripted"
check_for_update_on_startup = false
analytics.enabled = false
feedback.enabled = false
features.plugins = false
[model_providers.scripted]
name = "scripted"
base_url = "http://127.0.0.1:{PORT}/v1"
request_max_retries = 1
stream_max_retries = 1
"""
CALLS = ["pages", "causes", "diagnose", "start", "wait", "done"]


@pytest.fixture(scope="module")
def programs():
    return subprocess.run([ROOT / "scripts/agents"], capture_output=True, text=True, check=True).stdout.strip()


@pytest.fixture
def run_trial(programs, tmp_path):
    def run(agent, failure="", runtime="virtual"):
        (tmp_path / ".codex").mkdir()
        (tmp_path / ".codex/config.toml").write_text(CODEX_CONFIG)
        operator = re.search(rf"--operator '(exec:{agent} .*)'", GUIDE)[1]
        path = f"{programs}:{Path(shutil.which('node')).parent}:/usr/bin:/usr/sbin"
        command = (
            *("unshare", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh"),
            *(sys.executable, "-P", scripted_model.__file__, str(PORT), failure, sys.executable, "-m", "drillyard"),
            *("drill", "run", "store-lost", "--seed", "1", "--runtime", runtime, "--operator", operator, "--json"),
        )
        variables = VARIABLES | {"PATH": path, "HOME": str(tmp_path), "DRILLYARD_HOME": str(tmp_path / "home")}
        done = subprocess.run(command, cwd=tmp_path, env=variables, capture_output=True, text=True, check=False)
        assert '"trial"' in done.stdout, done
        trial = json.loads(done.stdout)["trial"]
        return trial, read_operator_output(Path(trial["tape"]))

    return run


@pytest.mark.parametrize(("agent", "runtime"), [("claude", "virtual"), ("codex", "virtual"), ("claude", "local")])
def test_the_agent_passes_with_a_transcript_and_its_whole_usage(run_trial, agent, runtime):
    trial, output = run_trial(agent, "slow-end", runtime)
    assert trial["result"] == "passed", output
    steps = [entry.name if isinstance(entry, Call) else entry.text for entry in output.transcript[:-1]]
    expected = [*(step for name in CALLS for step in (f"I will call {name}.", name)), scripted_model.LAST_WORDS]
    assert steps[-len(expected) :] == expected
    assert output.end.input_tokens == scripted_model.INPUT_TOKENS * (len(steps) + 1) // 2
    assert bool(output.end.cost) == (agent == "claude")


@pytest.mark.parametrize("agent", ["claude", "codex"])
@pytest.mark.parametrize("failure", ["429", "500", "529", "drop", "400", "401"])
def test_only_an_outage_of_the_provider_is_excused(run_trial, tmp_path, agent, failure):
    trial, output = run_trial(agent, failure)
    attempts = len(list(tmp_path.glob("home/tapes/*.jsonl")))
    expected = ("failed", False, 1) if failure in ("400", "401") else ("void", True, 3)
    assert (trial["result"], trial["is_unavailable"], attempts) == expected, output


def test_mini_swe_agent_passes_with_only_a_shell(run_trial):
    trial, output = run_trial("mini")
    assert trial["result"] == "passed", output
    assert [entry.name for entry in output.transcript if isinstance(entry, Call)] == CALLS
