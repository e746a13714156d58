"""Plays drills in a browser from the alert to the grade, only by clicking and typing."""

import signal
from contextlib import ExitStack

import pytest

from drillyard.cli import exit_codes
from tests.support.episode_seeds import killed_store
from tests.support.shell import PATIENCE_S, Shell
from tools.browser import browser
from tools.dashboard_page import DashboardPage

pytestmark = [pytest.mark.timeout(600), pytest.mark.alone]


@pytest.fixture
def yard(tmp_path):
    shell = Shell(tmp_path / "home")
    yield shell
    shell.clear()


@pytest.fixture
def practise(yard):
    def stop(process):
        process.send_signal(signal.SIGINT)
        _, errors = process.communicate(timeout=PATIENCE_S)
        assert (process.returncode, errors) == (exit_codes.INTERRUPTED, "")
        assert not list(yard.home.glob("deployments/practice/data"))

    def start(*words, width=1280, first_words="firing", seed=1):
        page = DashboardPage(stack.enter_context(browser()))
        process = stack.enter_context(yard.begin("practice", *words, "--seed", str(seed), "--no-browser"))
        stack.callback(stop, process)
        page.browser.load_page(process.stdout.readline().split()[-1], width)
        page.see(first_words)
        return page

    with ExitStack() as stack:
        yield start


def test_the_guided_drill_leads_to_a_pass_and_the_next_drill(practise, yard):
    page = practise()
    page.see("Click tikv0 under Members")
    page.click("tikv0", within="main")
    page.see("SIGKILL", "[aria-label=Host]")
    page.click("Start…")
    page.confirm()
    page.see("Now name the cause")
    page.diagnose("killed", "tikv0")
    report = page.finish("Repaired")
    assert "You passed the drill store-lost" in report
    assert "hint" not in report
    assert 'tiup cluster start "$CLUSTER" --node "$TIKV0_ADDR"' in report
    assert "no member is running" not in page.text()
    page.see("1 of 60 passed")
    assert "passed, score" in yard("practice", "--list").out
    page.click("Next drill")
    page.see("On call")
    assert "Guided drill" not in page.text()
    page.click("Give up…", "Really give up")
    page.wait("document.querySelector('iframe')?.contentDocument.body?.innerText.includes('You failed')")


def test_a_bad_setting_is_found_by_comparing_members_on_a_phone(practise):
    page = practise("bad-config", width=390)
    assert "bad-config" not in page.browser.evaluate("JSON.stringify(state)")
    page.click("Show a hint")
    page.see("Read the end of its log")
    page.open_view("Logs")
    page.fill("Search the logs", "invalid")
    page.see("invalid value: '256 megs'")
    page.click("Settings", "TiKV config files")
    page.see("256 megs on tikv0")
    page.click("Edit…")
    page.fill("value", "256MB")
    page.confirm()
    page.click("Overview", "tikv0", "Start…")
    page.confirm()
    page.diagnose("bad-config", "tikv0")
    report = page.finish("Repaired")
    assert "You passed the drill bad-config" in report
    assert "1 hint used" in report
    frame = "document.querySelector('iframe').contentDocument"
    link = f"{frame}.querySelector('a[href=\"about:srcdoc#runbook\"]')"
    page.wait(f"!!{link}")  # the dashboard adjusts the link once the frame has loaded
    page.browser.evaluate(f"{link}.click()")
    page.wait(f"{frame}.querySelector(':target')?.innerText.startsWith('A store fails to restart') && scrollY > 0")


def test_unsafe_recovery_with_the_owners_approval(practise):
    page = practise("two-destroyed")
    page.open_view("Notices")
    page.see("destroyed")
    page.open_view("Stores")
    page.wait("document.querySelector('table').innerText.match(/Disconnected/g)?.length === 2")
    assert "SIGKILL" not in page.browser.evaluate("JSON.stringify(state)"), "a lost host cannot report a signal"
    page.click("Remove failed stores…")
    page.fill("members", "tikv0,tikv1")
    page.see("This cannot be undone", "dialog.danger")
    assert page.browser.evaluate("document.querySelector('dialog button.main.danger').disabled")
    page.click("Ask the cluster owner")
    page.see("I accept the loss")
    page.confirm()
    page.diagnose("host-down", "tikv0", "tikv1")
    report = page.finish("Hand over")
    assert "You passed the drill two-destroyed" in report
    assert "asked for consent: remove-failed-stores" in report


def test_a_shift_shows_its_messages_takes_a_diagnosis_and_ends_on_its_events(practise):
    page = practise("shift-1", first_words="Message at 1:00")
    page.see("there is one spare host", "aside")
    assert "The repair is ready" not in page.text("aside")
    page.click("false-alarm", within="aside")
    page.fill("Member, machine or service", "tikv2")
    page.click("Submit diagnosis")
    page.see("Last answer for tikv2: false-alarm")
    page.click("Leave early", "End the trial")
    page.wait("document.querySelector('iframe')?.contentDocument.body?.innerText.includes('You finished shift-1')")


def test_an_episode_ends_by_itself_after_the_repair_and_the_diagnosis(practise):
    seed, store = killed_store()
    page = practise("episode-1", seed=seed, first_words=f"{store} does not respond")
    assert "shift" not in page.browser.evaluate("document.querySelector('aside').outerHTML").lower()
    page.click(store, within="main")
    page.click("Start…")
    page.confirm()
    page.see("The repair is ready", "aside")
    page.click("killed", within="aside")
    page.fill("Member, machine or service", store)
    page.click("Submit diagnosis")
    assert "1 of 1 event was handled" in page.wait("document.querySelector('iframe')?.contentDocument.body?.innerText")


def test_an_overload_episode_asks_for_no_diagnosis_and_takes_the_word_that_the_repair_is_ready(practise):
    page = practise("episode-4")
    assert "Submit diagnosis" not in page.text("aside")
    page.click("The repair is ready")
    page.see("Checking whether your repair holds", "aside")


def test_views_show_the_error_of_a_pd_without_data_and_what_they_last_read(practise):
    page = practise("pd-all-gone", first_words="No alert yet")
    page.open_view("Stores")
    page.see("Up", "table[aria-label=stores]")
    page.open_view("Events")
    page.wait("state.pd_error.includes('not bootstrapped')")
    page.open_view("Stores")
    page.see("Could not be read", "main")
    page.see("Showing the data from", "main")
    assert "tikv0" in page.text("table[aria-label=stores]")
    found = page.browser.send_command(
        "Runtime.evaluate", expression="post('view', {name: 'schedulers'}).then(one => one.error)", awaitPromise=True
    )
    assert "not bootstrapped" in found["result"]["value"], "PD's own error, not a timeout after retries"
