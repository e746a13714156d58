"""Tests the dashboard in a real browser, including a store failure, its reported impact and its repair."""

from __future__ import annotations

import json
import os
import signal
import time
from collections.abc import Iterator
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

import pytest

from drillyard.cli import exit_codes
from drillyard.drills.trial.public_view import PublicAlert, PublicTrialStatus
from drillyard.health.causes.catalogue import CAUSES
from tests.support.shell import PATIENCE_S, Shell
from tests.support.waiting import until
from tools.browser import Browser, browser

HOSTILE = "<script>document.title='owned'</script><img src=x onerror=\"document.title='owned'\">"
HEALTHY = "The cluster is healthy"
SIZES = [(width, scheme) for width in (360, 1280) for scheme in ("light", "dark")]


@dataclass(frozen=True)
class Live:
    """The dashboard in a browser, plus a CLI runner for the same cluster."""

    page: Browser
    yard: Shell
    address: str

    def open(self, width: int = 1280, scheme: str = "light") -> None:
        self.page.load_page(self.address, width, scheme=scheme)
        self.wait("Boolean(state.head)")

    def wait(self, expression: str) -> Any:
        """Wait until the JavaScript expression is truthy, and return its value."""
        return until(lambda: self.page.evaluate(expression), lambda: f"{expression}\n{self.text('body')}", PATIENCE_S)

    def text(self, selector: str) -> str:
        return str(self.page.evaluate(f"document.querySelector({json.dumps(selector)}).innerText"))

    def click(self, text: str) -> None:
        """Click the first button with this label as soon as it is enabled."""
        found = f"[...document.querySelectorAll('button')].find(b => b.innerText === {json.dumps(text)} && !b.disabled)"
        self.wait(f"Boolean({found})")
        self.page.evaluate(f"{found}.click()")

    def press(self, key: str, selector: str) -> None:
        self.page.evaluate(f"document.querySelector({json.dumps(selector)}).focus()")
        for kind in ("keyDown", "keyUp"):
            self.page.send_command("Input.dispatchKeyEvent", type=kind, key=key)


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


def test_a_store_dies_and_is_brought_back_through_the_page(live: Live) -> None:
    live.open()
    live.wait(f"state.head.title === '{HEALTHY}'")
    os.kill(live.page.evaluate("state.members.find(m => m.name === 'tikv1').pid"), signal.SIGKILL)
    live.wait(
        "document.querySelector('h1').innerText.startsWith('tikv1 was terminated by an external signal (SIGKILL)')"
    )
    # past tense: the outage is over
    impact = "/Clients could not write|Probe writes were not interrupted/"  # depends on whether the store was a leader
    live.wait(f"{impact}.test(document.querySelector('#summary').innerText)")
    told = live.text("#summary")
    for words in ("impact", "fix", "drillyard start tikv1", "A region stays available as long as"):
        assert words in told
    assert "exited" in live.text("article[aria-label=tikv1]")
    assert "tikv1 was terminated by an external signal" in live.text("#events")

    live.click("Start tikv1…")
    live.wait("document.querySelector('#act-cost').innerText.includes('No impact on clients')")
    assert "exited" in live.yard("status").out, "the action should not run before it is confirmed"
    live.click("Run")
    live.wait("document.querySelector('#act-answer').innerText.startsWith('Done.')")
    live.click("Close")
    live.wait(f"document.querySelector('h1').innerText === '{HEALTHY}'")
    assert "tikv1 was terminated by an external signal (SIGKILL), at" in live.text("#summary")
    live.wait("document.querySelector('#events').innerText.includes('start tikv1: done')")


@pytest.mark.parametrize(("width", "scheme"), SIZES)
def test_the_dashboard_is_self_contained_and_fits_the_screen(live: Live, width: int, scheme: str) -> None:
    live.open(width, scheme)
    live.wait("document.querySelector('#log').childElementCount")
    assert live.page.complaints == []
    assert all(url.startswith(live.address) for url in live.page.requests)
    assert live.page.evaluate("document.documentElement.scrollWidth") <= width
    light = live.page.evaluate("getComputedStyle(document.body).backgroundColor") == "rgb(255, 255, 255)"
    assert light == (scheme == "light")


@pytest.mark.parametrize("width", [360, 1280])
def test_a_thousand_regions_can_be_read(live: Live, width: int) -> None:
    live.open(width)
    rows = [[number, number % 3, [0, 1, 2], [2] if number == 7 else []] for number in range(1000)]
    regions = {"stores": ["tikv0", "tikv1", "tikv2"], "rows": rows, "is_complete": True}
    live.page.evaluate(f"applyUpdate({{regions: {json.dumps(regions)}}})")
    assert live.page.evaluate("document.querySelectorAll('#regions i').length") == 3000
    assert "tikv1: 1000 regions, 333 leaders" in live.text("#regions")
    assert live.page.evaluate("document.querySelector('#regions').offsetHeight") < 900
    assert live.page.evaluate("document.documentElement.scrollWidth") <= width
    for _ in range(7):
        live.press("ArrowRight", "#regions")
    assert live.text("#region") == "Region 7: leader tikv1; replicas on tikv0, tikv1, tikv2 (lagging or down)"


def test_a_trial_shows_its_ticket_and_a_form_for_a_person(live: Live) -> None:
    live.open(360)
    assert not live.page.evaluate("$('trial').offsetHeight")
    now = time.time()
    trial = PublicTrialStatus("the rules", (PublicAlert(now, HOSTILE),), now - 65, now + 600, {"tikv1": "killed"})
    for may_answer in (False, True):
        live.page.evaluate(f"applyUpdate({json.dumps({'trial': asdict(trial) | {'may_answer': may_answer}})})")
        assert bool(live.page.evaluate("$('answer').offsetHeight")) == may_answer
    for words in (HOSTILE, "since the first alert, at least", "killed in tikv1"):
        assert words in live.text("#trial")
    live.page.evaluate("$('cause').value = 'paused'; $('answer').dispatchEvent(new Event('change'))")
    assert live.text("#meaning") == CAUSES["paused"]
    live.page.evaluate("applyUpdate({causes: {'cron-job': 'A nightly job.'}})")
    live.page.evaluate("$('cause').value = 'cron-job'; $('answer').dispatchEvent(new Event('change'))")
    assert live.text("#meaning") == "A nightly job."
    assert live.page.evaluate("document.documentElement.scrollWidth") <= 360
    live.click("Submit diagnosis")
    live.wait("$('refusal').innerText.includes('no drill with a human operator')")


def test_labels_are_spelled_properly(live: Live) -> None:
    live.open()
    labels = live.page.evaluate("['pd-members', 'run-gc', 'older_s', 'timeout_s', 'etcd-status'].map(formatLabel)")
    assert labels == ["PD members", "Run GC", "Older than (seconds)", "Timeout (seconds)", "etcd status"]


def test_the_headline_renders_backticks_as_code(live: Live) -> None:
    live.open()
    update = "applyUpdate({head: {tone: 'bad', title: 'stopped by `kill`'}})"
    assert live.page.evaluate(f"{update}; $('title').innerHTML") == "stopped by <code>kill</code>"


def test_untrusted_text_is_escaped(live: Live) -> None:
    live.open()
    log = Path(live.page.evaluate("state.members.find(m => m.name === 'tikv2').log_path"))
    with log.open("a") as file:
        file.write(f"[ERROR] {HOSTILE}\n")
    live.page.evaluate("showLog('tikv2')")
    live.wait(f"document.querySelector('#log').innerText.includes({json.dumps(HOSTILE)})")
    live.yard("act", "evict-leaders", "member=tikv2", "--reason", HOSTILE)
    live.wait(f"document.querySelector('#events').innerText.includes({json.dumps(HOSTILE)})")
    assert live.page.evaluate("document.images.length + document.title.includes('owned')") == 0
    live.yard("act", "remove-scheduler", "scheduler=evict-leader-scheduler")


def test_it_works_with_the_keyboard(live: Live) -> None:
    live.open()
    live.press("-", "#plots")
    assert live.text("#span") == "10 min"
    live.press("ArrowLeft", "#plots")
    assert live.page.evaluate("view.end") is not None
    live.press("0", "#plots")
    assert live.page.evaluate("[view.span, view.end]") == [300, None]
    live.page.evaluate("document.querySelector('[data-key=\"act tikv0\"]').focus()")
    live.page.evaluate("applyUpdate({members: state.members.map(m => ({...m, leads: 99}))})")
    assert live.page.evaluate("document.activeElement.dataset.key") == "act tikv0", (
        "an update should not move the focus"
    )
    live.click("Change…")
    assert live.page.evaluate("document.querySelector('#act').open")
    for kind in ("rawKeyDown", "keyUp"):
        live.page.send_command(
            "Input.dispatchKeyEvent", type=kind, key="Escape", code="Escape", windowsVirtualKeyCode=27
        )
    live.wait("!document.querySelector('#act').open")
