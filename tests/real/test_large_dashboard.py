"""The dashboard on a real PD with 200 stores and 200,000 regions: paging, and the load that it puts on PD."""

import asyncio
import subprocess
import sys
import time

import pytest

from bench.attached import SETTLE_S, attach, meter_one_minute
from bench.metered_pd import run_pd
from bench.synthetic_cluster import SyntheticLayout, synthetic_cluster
from tools.browser import browser
from tools.dashboard_page import DashboardPage


def browse_for_a_minute(environment):
    command = sys.executable, "-m", "drillyard", "web", "--name", "large"
    with browser() as chromium, subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True) as web:
        try:
            page, ends_at = DashboardPage(chromium), time.monotonic() + 60
            chromium.load_page(web.stdout.readline().split()[-1], 1280)
            page.see("read-only", "header")
            page.open_view("Stores")
            page.click("Next")
            page.see("16–30 of 200")
            page.open_view("Clients")
            page.open_view("PD")
            page.open_view("Regions")
            seen = []
            while len(seen) < 100 or time.monotonic() < ends_at:
                seen += chromium.evaluate("[...document.querySelectorAll('td:first-child')].map(one => one.innerText)")
                page.click("Next page")
                page.wait_until_loaded()
            assert len(set(seen)) == len(seen)
        finally:
            web.kill()


@pytest.mark.alone
@pytest.mark.timeout(900)
def test_browsing_costs_pd_no_more_than_watching(tmp_path):
    async def scenario():
        async with run_pd(tmp_path) as pd, synthetic_cluster(pd.direct_address, SyntheticLayout(200, 200_000)):
            await asyncio.sleep(SETTLE_S)
            environment = await attach(pd, tmp_path / "home")
            watching = await meter_one_minute(pd, environment, "watch")
            await asyncio.to_thread(browse_for_a_minute, environment)
            return watching, pd.take_usage()

    watching, browsing = asyncio.run(scenario())
    for kind in ("requests", "regions"):
        limit, used = getattr(watching, kind), getattr(browsing, kind)
        print(f"{kind}: watch {limit.total()}, dashboard {used.total()}")
        assert used.total() <= limit.total(), (used, limit)
