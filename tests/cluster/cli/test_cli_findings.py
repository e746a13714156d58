"""Tests that all interfaces show the same findings, and none during a trial."""

import asyncio
import json
import re
import signal
from contextlib import ExitStack, contextmanager
from pathlib import Path

import httpx
import pytest
from mcp import Client, StdioServerParameters

from drillyard.api import Yard
from drillyard.cli import exit_codes
from drillyard.runtimes.trial_lock import hold_trial_lock
from tests.support.alert_receiver import receive_alerts
from tests.support.shell import CLI, PATIENCE_S, deployed
from tests.support.waiting import until

CAUSE = "leaders-evicted"
SUMMARY = "health checks pass, but there is 1 finding"


@pytest.fixture(scope="module")
def yard(tmp_path_factory):
    """A cluster that passes its health checks and has one warning."""
    with deployed(tmp_path_factory, pd=1, tikv=3) as shell:
        assert shell("act", "evict-leaders", "member=tikv2").code == exit_codes.OK
        until(lambda: SUMMARY in shell("verify").out, lambda: str(shell("verify")), PATIENCE_S)
        yield shell


@contextmanager
def running(yard, *words):
    with yard.begin(*words) as process:
        try:
            yield process
        finally:
            process.send_signal(signal.SIGINT)
            process.communicate(timeout=PATIENCE_S)


def causes(records):
    return [record["cause"] for record in records]


def causes_in_text(text):
    return re.findall(r"\b(?:warning|critical): ([\w-]+):", text)


async def ask_mcp(yard):
    """Return the result of the tool `findings`, or None if it is not offered."""
    async with Client(StdioServerParameters(command=CLI[0], args=[*CLI[1:], "mcp"], env=yard.env)) as client:
        if "findings" not in [tool.name for tool in (await client.list_tools()).tools]:
            return None
        assert (await client.call_tool("findings", {"member": "tikv2"})).is_error
        return json.loads((await client.call_tool("findings", {})).content[0].text)


def read_commands(yard):
    """Return the causes that each one-off interface shows."""
    cluster = Yard(yard.home).cluster()
    verified, diagnosed = yard("verify", "--json").document, yard("diagnose", "--json").document
    bundle = Path(diagnosed["evidence"])
    return {
        "findings()": [finding.cause for finding in asyncio.run(cluster.findings())],
        "concerns()": [cause.name for cause in asyncio.run(cluster.concerns())],
        "verify": causes_in_text(yard("verify").out),
        "verify --json": causes(verified["findings"]),
        "concerns": [cause["name"] for cause in verified.get("concerns", ())],
        "diagnose": causes_in_text(yard("diagnose").out),
        "diagnose --json": causes(diagnosed["findings"]),
        "bundle": causes(json.loads((bundle / "findings.json").read_text())),
        "report": re.findall(r'class="finding .*?<b>(.*?)</b>', (bundle / "index.html").read_text()),
    }


def read_watch(yard):
    """Return the causes that each output of `watch` shows after the first survey."""
    with ExitStack() as stack:
        (hook_url, hooked), (manager_url, managed) = (stack.enter_context(receive_alerts()) for _ in range(2))
        watch = stack.enter_context(
            running(yard, "watch", "--metrics", "0", "--webhook", hook_url, "--alertmanager", manager_url)
        )
        text = ""
        for line in watch.stdout:
            text += line
            if "  healthy" in line or "pass, but" in line:
                break
        metrics = httpx.get(watch.stderr.readline().split()[-1], trust_env=False).text
    shown = {"watch": causes_in_text(text), "metrics": re.findall(r'finding_open\{.*cause="(.*?)"', metrics)}
    for name, alerts in (("webhook", hooked), ("alertmanager", managed)):
        shown[name] = sorted(
            {one["labels"]["cause"] for one in alerts.queue if one["labels"]["alertname"] == "finding"}
        )
    return shown


def read_dashboard(yard):
    """Return the dashboard's state after the first survey."""
    with running(yard, "web") as web:
        url = web.stdout.readline().split()[-1]

        def surveyed_state():
            state = httpx.get(f"{url}state", trust_env=False).json()
            return state.get("is_surveyed") and state

        return until(surveyed_state, "the first survey", PATIENCE_S, interval_s=0.2)


def test_all_interfaces_agree(yard):
    tool, dashboard = asyncio.run(ask_mcp(yard)), read_dashboard(yard)
    shown = read_commands(yard) | read_watch(yard)
    shown |= {"mcp": causes(tool["findings"]), "dashboard": causes(dashboard["findings"])}
    assert shown == {name: [CAUSE] for name in shown}
    assert (tool["summary"], dashboard["head"]["title"]) == (f"default: all 6 {SUMMARY}", f"All {SUMMARY}")


def test_all_interfaces_are_silent_during_a_trial(yard):
    with hold_trial_lock(yard.home / "deployments/default"):
        shown = read_commands(yard) | read_watch(yard) | {"dashboard": read_dashboard(yard)["findings"]}
        assert shown == {name: [] for name in shown}
        assert asyncio.run(ask_mcp(yard)) is None
        assert yard("verify", "--fail-on-warning").code == exit_codes.OK


def test_a_usage_error_has_the_key_findings(drillyard):
    assert drillyard("verify", "--json", "--no-such-option").document["findings"] == []


@pytest.mark.parametrize("command", ["verify", "diagnose"])
def test_a_warning_fails_the_command_only_on_request(yard, command):
    assert yard(command).code == exit_codes.OK
    document = yard(command, "--fail-on-warning", "--json").document
    assert (document["exit_code"], document["report"]["is_ready"]) == (exit_codes.NOT_READY, True)
    assert SUMMARY in document["error"]["text"]
