"""Take the dashboard screenshots in docs/shots/, which show a cluster under load just after a store is killed."""

from __future__ import annotations

import os
import signal
import subprocess
import time
from collections.abc import Collection, Mapping
from pathlib import Path

from tools.browser import Browser, browser

SIZES = {"web": (1280, 1000, "light"), "web-phone": (390, 844, "dark")}
BEFORE_S, AFTER_S = 30, 8  # seconds of load to show before and after the kill
TIMEOUT_S = 60
OUTAGE_IS_SHOWN = "state.head?.cost?.includes('could not write')"


def take_screenshots(names: Collection[str], folder: Path, root: Path, environment: Mapping[str, str]) -> None:
    """Take the named screenshots. A cluster must already be running in the DRILLYARD_HOME set in `environment`."""
    load = subprocess.Popen(
        ["./yard", "load", "--rate", "50", "--keys", "100"], cwd=root, env=environment, stdout=subprocess.DEVNULL
    )
    web = subprocess.Popen(["./yard", "web"], cwd=root, env=environment, stdout=subprocess.PIPE, text=True)
    assert web.stdout is not None
    try:
        address = web.stdout.readline().split()[-1]
        with browser() as page:
            page.send_command("Emulation.setScrollbarsHidden", hidden=True)
            page.load_page(address, 1280)
            time.sleep(BEFORE_S)
            os.kill(page.evaluate("state.members.find(m => m.role === 'tikv' && m.leads).pid"), signal.SIGKILL)
            _wait_for_condition(page, OUTAGE_IS_SHOWN)
            time.sleep(AFTER_S)
            for name in names:
                width, height, scheme = SIZES[name]
                page.load_page(address, width, height, scheme)
                _wait_for_condition(page, OUTAGE_IS_SHOWN)
                page.evaluate("moveTimeline('in')")
                (folder / f"{name}.png").write_bytes(page.screenshot(is_whole=False))
    finally:
        for process in (load, web):
            process.kill()
            process.wait()


def _wait_for_condition(page: Browser, expression: str) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not page.evaluate(expression):
        if time.monotonic() > deadline:
            raise SystemExit(f"timed out waiting for this condition in the dashboard: {expression}")
        time.sleep(0.1)
