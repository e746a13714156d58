"""Take the dashboard screenshots in docs/shots/, by practising a drill in which one store has a slow disk."""

from __future__ import annotations

import subprocess
import time
from collections.abc import Collection, Mapping
from pathlib import Path

from tools.browser import browser
from tools.dashboard_page import DashboardPage

SIZES = {
    "web": (1280, 780, "light"),
    "web-metrics": (1280, 780, "dark"),
    "web-phone": (390, 844, "dark"),
    "web-report": (1280, 1150, "light"),
}
INCIDENT_S = 35  # how much of the incident the charts show


def take_screenshots(names: Collection[str], folder: Path, root: Path, environment: Mapping[str, str]) -> None:
    command = "./yard", "practice", "slow-store", "--seed", "1", "--no-browser"
    with subprocess.Popen(command, cwd=root, env=environment, stdout=subprocess.PIPE, text=True) as practice:
        assert practice.stdout is not None
        try:
            with browser() as chromium:
                _play(DashboardPage(chromium), practice.stdout.readline().split()[-1], names, folder)
        finally:
            practice.terminate()


def _play(page: DashboardPage, address: str, names: Collection[str], folder: Path) -> None:
    def capture(name: str) -> None:
        page.browser.set_screen(*SIZES[name])
        time.sleep(1)
        if name in names:
            (folder / f"{name}.png").write_bytes(page.browser.screenshot(is_whole=False))

    page.browser.send_command("Emulation.setScrollbarsHidden", hidden=True)
    page.browser.load_page(address, 1280)
    page.see("firing")
    time.sleep(INCIDENT_S)
    capture("web-phone")
    capture("web")
    page.open_view("Metrics")
    page.fill("Search causes", "slow")
    capture("web-metrics")
    page.click("Overview", "tikv0", "Evict leaders…")
    page.confirm()
    page.diagnose("slow-disk", "tikv0")
    page.finish("Hand over")
    capture("web-report")
