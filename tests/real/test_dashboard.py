"""Tests the dashboard in a real browser, including a store failure, its reported impact and its repair."""

from __future__ import annotations

import json
import os
import re
import signal
import time
from collections.abc import Iterator
from dataclasses import asdict
from pathlib import Path

import pytest

from drillyard.campaigns.merging import summarise
from drillyard.campaigns.report_files import write_html_report
from drillyard.cli import exit_codes
from drillyard.drills.trial.public_view import PublicAlert, PublicTrialStatus
from tests.support.shell import PATIENCE_S, Shell
from tests.unit.campaigns.made_campaigns import files_of, plan_of, run
from tools.browser import browser
from tools.dashboard_page import DashboardPage

HOSTILE = "<script>document.title='owned'</script><img src=x onerror=\"document.title='owned'\">"
HEALTHY = "The cluster is healthy"
SIZES = [(width, scheme) for width in (360, 1280) for scheme in ("light", "dark")]


VIEWS = "Clients", "Stores", "Regions", "PD", "Metrics", "Logs", "Settings", "Notices", "Events", "Overview"


class Live(DashboardPage):
    """The dashboard in a browser, plus a CLI runner for the same cluster."""

    def __init__(self, chromium, yard, address):
        super().__init__(chromium)
        self.yard, self.address, self.evaluate = yard, address, chromium.evaluate

    def open(self, width=1280, scheme="light"):
        self.browser.load_page(self.address, width, scheme=scheme)
        self.see("Health checks")


@pytest.fixture(scope="module")
def live(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Live]:
    yard = Shell(tmp_path_factory.mktemp("live") / "home")
    try:
        assert yard("up", "--topology", str(yard.topology())).code == exit_codes.OK
        with yard.begin("web") as serving, browser() as chromium:
            try:
                assert serving.stdout is not None
                address = serving.stdout.readline().removeprefix("dashboard: ").strip()
                yield Live(chromium, yard, address)
                serving.send_signal(signal.SIGINT)  # while the page is open
                _, errors = serving.communicate(timeout=PATIENCE_S)
                assert (serving.returncode, errors) == (exit_codes.INTERRUPTED, "")
            finally:
                serving.kill()
    finally:
        yard.clear()


def test_a_store_dies_and_is_brought_back_through_the_page(live):
    live.open()
    live.see(HEALTHY)
    assert "emulated servers" in live.text("header")
    os.kill(live.evaluate("state.members.find(m => m.name === 'tikv1').pid"), signal.SIGKILL)
    live.see("tikv1 was terminated by an external signal (SIGKILL)", ".head")
    live.wait("/Clients could not write|Probe writes were not interrupted/.test(document.body.innerText)")
    assert "drillyard start tikv1" in live.text(".head code")
    assert "tikv1 exited" in live.text(".cards")
    live.see("A region stays available as long as")

    assert live.evaluate("document.querySelector('.head a[target]').href") == f"{live.address}runbook/cause-killed"

    live.click("Start tikv1…")
    live.see("No impact on clients", "dialog")
    assert "exited" in live.yard("status").out, "the action should not run before it is confirmed"
    live.confirm()
    live.see(HEALTHY)
    assert " s: tikv1 was terminated by an external signal (SIGKILL)" in live.text(".head")
    live.open_view("Events")
    live.see("start tikv1: done")


@pytest.mark.parametrize(("width", "scheme"), SIZES)
def test_every_view_is_self_contained_and_fits_the_screen(live, width, scheme):
    def check():
        live.wait_until_loaded()
        assert not re.search(r"Could not be read|undefined|NaN|\[object", live.text())
        assert live.evaluate("document.documentElement.scrollWidth") <= width

    live.open(width, scheme)
    for view in VIEWS:
        live.open_view(view)
        check()
    for member in ("pd0", "tikv0"):
        live.click("Overview", member)
        live.see(member, "h1")
        check()
    assert live.browser.complaints == []
    assert all(url.startswith(live.address) for url in live.browser.requests)
    is_light = live.evaluate("getComputedStyle(document.querySelector('nav')).backgroundColor") == "rgb(255, 255, 255)"
    assert is_light == (scheme == "light")


def test_a_weight_is_changed_in_its_row_and_sorted_by(live):
    live.open()
    live.open_view("Stores")
    live.click("Set weights…", within="tr:nth-child(3)")
    live.fill("leader", "1.125")
    live.confirm()
    live.click("Leader weight")
    live.see("tikv2", "table[aria-label=balance] tbody tr")
    live.see("1.125", "table[aria-label=balance] tbody tr")


def test_any_metric_can_be_charted_by_member(live):
    live.open()
    live.open_view("Metrics")
    live.fill("Search all metrics", "store size")
    live.click("tikv_store_size_bytes")
    live.see("tikv2", ".tall .legend")
    assert "iB" in live.text(".tall .plot")


def test_charts_share_a_time_axis_and_zoom_together(live):
    def axes():
        labels = "[...plot.querySelectorAll('.x')].map(label => label.innerText).join()"
        return set(live.evaluate(f"[...document.querySelectorAll('.plot')].map(plot => {labels})"))

    live.open()
    live.open_view("Metrics")
    [whole] = axes()
    assert whole.endswith("now")
    live.drag(".plot", 0.5, 0.9)
    [zoomed] = axes()
    assert not zoomed.endswith("now")
    live.click("p99")
    live.see("Raft commit p99")
    live.click("Reset zoom")
    assert all(axis.endswith("now") for axis in axes())


def test_a_trial_shows_its_alert_and_a_form_for_a_person(live):
    live.open()
    now = time.time()
    trial = PublicTrialStatus("the rules", (PublicAlert(now, HOSTILE),), now - 65, now + 600, {"tikv1": "killed"})
    for may_answer in (False, True):
        update = {"trial": asdict(trial) | {"may_answer": may_answer}, "causes": {"cron-job": "A nightly job."}}
        live.evaluate(f"applyUpdate({json.dumps(update)})")
        assert ("End the drill" in live.text("aside")) == may_answer
    for words in (HOSTILE, "at least", "killed in tikv1"):
        assert words in live.text("aside")
    live.fill("Search causes", "nightly")
    live.click("cron-job", "Submit diagnosis")
    live.see("no drill with a human operator")


def test_labels_are_spelled_properly(live):
    live.open()
    labels = live.evaluate("['pd-members', 'run-gc', 'older_s', 'timeout_s', 'etcd-status'].map(formatLabel)")
    assert labels == ["PD members", "Run GC", "Older than (seconds)", "Timeout (seconds)", "etcd status"]


def test_untrusted_text_is_escaped(live):
    live.open()
    with Path(live.evaluate("state.members.find(m => m.name === 'tikv2').log_path")).open("a") as file:
        file.write(f"[ERROR] {HOSTILE}\n")
    live.yard("act", "post-notice", f"text={HOSTILE}")
    live.open_view("Logs")
    live.fill("Search the logs", "<script>")
    for view in ("Logs", "Notices", "Events"):
        live.open_view(view)
        live.see(HOSTILE)
        assert live.evaluate("document.images.length + document.title.includes('owned')") == 0


def test_an_action_is_run_and_undone_with_the_keyboard(live):
    def activate(label):
        live.see(label)
        for _ in range(80):
            if live.evaluate("document.activeElement.innerText").startswith(label):
                break
            live.press("Tab")
        live.evaluate("applyUpdate({at: state.at + 1})")
        assert live.evaluate("document.activeElement.innerText").startswith(label), "an update moved the focus"
        live.press("Enter")

    live.open()
    activate("tikv0")
    activate("Evict leaders…")
    live.see("No impact", "dialog")
    activate("Confirm")
    activate("Undo")
    live.see("No impact", "dialog")
    activate("Confirm")
    live.see("Done.")
    live.press("Escape")
    live.wait("document.activeElement.innerText === 'Evict leaders…'")


@pytest.mark.parametrize("width", [360, 1280])
def test_the_campaign_report_filters_and_compares_trials(live, tmp_path, width):
    def attempt(job):
        return files_of(job, job.operator.label == "new", HOSTILE, timeline=(f"{job.operator.label} acted",))

    write_html_report(summarise([run(tmp_path, plan_of(), attempt)]), tmp_path / "report.html")
    live.browser.load_page((tmp_path / "report.html").as_uri(), width)
    for name, value, count in (("reason", "mitigation", 6), ("result", "passed", 0)):
        live.evaluate(f"filters.{name}.value = '{value}'; byId('filters').dispatchEvent(new Event('input'))")
        live.see(f"{count} of 12 attempts")
    live.click("0/2 (0.000)")
    assert live.text("#count") == "2 of 12 attempts"
    live.click("Compare")
    assert re.search(f"(?s)d0, seed.*old acted.*{re.escape(HOSTILE)}.*new acted", live.text("dialog"))
    assert live.evaluate("document.documentElement.scrollWidth") <= width
    assert (live.browser.complaints, len(live.browser.requests)) == ([], 1)
