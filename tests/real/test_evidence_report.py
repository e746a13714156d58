"""Tests in a real browser that an evidence bundle's HTML report is self-contained and readable at any screen size."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlsplit
from urllib.request import url2pathname

import pytest

from drillyard.cli import exit_codes
from tests.support.shell import Shell
from tests.support.waiting import until
from tools.browser import Browser, browser

MEMBERS = ("pd0", "pd1", "pd2", "tikv0", "tikv1", "tikv2")
WIDTHS = (400, 1280)
CODE = "<script>document.title=1</script><img src=x onerror=alert(1)>"
HOSTILE = f'[2026/01/01 00:00:00.000 +00:00] [ERROR] [x.rs:1] ["{CODE}"]'
FATAL = '[2026/01/01 00:00:00.001 +00:00] [FATAL] [x.rs:2] ["' + "a very long line " * 200 + '"]'


@pytest.fixture(scope="module")
def chromium() -> Iterator[Browser]:
    with browser() as one:
        yield one


@pytest.fixture(scope="module")
def bundle(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """Create an evidence bundle for a cluster whose killed store has HTML and a very long line in its log."""
    yard = Shell(tmp_path_factory.mktemp("evidence") / "home")
    try:
        ran = yard("up", "--topology", str(yard.topology()), "--json")
        assert ran.code == exit_codes.OK, ran
        tikv1 = next(one for one in ran.document["report"]["members"] if one["name"] == "tikv1")
        os.kill(tikv1["pid"], signal.SIGKILL)
        until(lambda: "exited" in yard("status").out, timeout_s=60)
        with Path(tikv1["log_path"]).open("a") as log:
            log.write(f"{HOSTILE}\n{FATAL}\n")
        ran = yard("diagnose")
        assert ran.code == exit_codes.NOT_READY, ran
        yield Path(ran.out.rpartition("HTML report: ")[2].strip()).parent
    finally:
        yard.clear()


def pages(bundle: Path) -> list[Path]:
    return [bundle / "index.html", *(bundle / "members" / f"{member}.html" for member in MEMBERS)]


@pytest.mark.parametrize("scheme", ["light", "dark"])
@pytest.mark.parametrize("width", WIDTHS)
def test_every_page_loads_alone_and_fits(chromium: Browser, bundle: Path, width: int, scheme: str) -> None:
    chromium.load_page("about:blank", width)
    blank = chromium.screenshot()
    for page in pages(bundle):
        chromium.load_page(page.as_uri(), width, scheme=scheme)
        assert chromium.complaints == [], page
        assert chromium.requests == [page.as_uri()], "the page should load no other resources"
        assert chromium.evaluate("document.documentElement.scrollWidth") <= width, f"{page.name} at {width} px"
        assert chromium.evaluate("document.scripts.length + document.images.length") == 0
        assert chromium.evaluate(IS_VISIBLE % "h1"), page
        assert len(chromium.screenshot()) > 5 * len(blank), "the page looks blank"
        light = chromium.evaluate("getComputedStyle(document.body).backgroundColor") == "rgb(255, 255, 255)"
        assert light == (scheme == "light")


def test_the_headline_says_what_is_wrong_without_a_click(chromium: Browser, bundle: Path) -> None:
    chromium.load_page((bundle / "index.html").as_uri(), 1280)
    said = chromium.evaluate("document.querySelector('header.head').innerText")
    for words in ("tikv1 was terminated by an external signal (SIGKILL)", "cause", "fix", "drillyard start tikv1"):
        assert words in said
    assert "next" not in said.splitlines(), "the finding's fix replaces the next command"
    assert chromium.evaluate("document.querySelector('header.head').getBoundingClientRect().top") < 200
    assert chromium.evaluate("document.title").startswith("default: evidence saved at ")


def test_every_member_is_a_link_away_and_back(chromium: Browser, bundle: Path) -> None:
    index = (bundle / "index.html").as_uri()
    chromium.load_page(index, 1280)
    links = chromium.evaluate("[...document.querySelectorAll('table.members a')].map(a => a.href)")
    assert links == [page.as_uri() for page in pages(bundle)[1:]]
    targets = chromium.evaluate("[...document.querySelectorAll('a')].map(a => a.href.split('#')[0])")
    assert all(Path(url2pathname(urlsplit(target).path)).exists() for target in targets)
    for link in sorted(
        {*links, *(target for target in targets if target.endswith((".html", ".log", ".txt", ".json")))}
    ):
        chromium.load_page(link, 1280)
        assert chromium.complaints == []
    chromium.load_page(links[0], 1280)
    assert chromium.evaluate("document.querySelector('nav a').href") == index


def test_lines_that_matter_stand_out_and_are_one_click_away(chromium: Browser, bundle: Path) -> None:
    page = (bundle / "members" / "tikv1.html").as_uri()
    for scheme in ("light", "dark"):
        chromium.load_page(page, 1280, scheme=scheme)
        plain = chromium.evaluate(STYLE % ".log:not(.list) > div:not([class])")
        for mark in ("error", "fatal"):
            marked = chromium.evaluate(STYLE % f".log:not(.list) > div.{mark}")
            assert marked["ground"] not in (plain["ground"], "rgba(0, 0, 0, 0)"), (mark, scheme)
            assert marked["edge"] not in (plain["edge"], "rgba(0, 0, 0, 0)"), (mark, scheme)
    listed = chromium.evaluate("[...document.querySelectorAll('.list > div')].map(d => [d.className, d.innerText])")
    assert [name for name, _ in listed][-2:] == ["error", "fatal"]
    assert CODE in listed[-2][1], "HTML in a log line should be shown as text"
    target = chromium.evaluate("[...document.querySelectorAll('.list a')].at(-1).hash")
    chromium.evaluate("[...document.querySelectorAll('.list a')].at(-1).click()")
    box = chromium.evaluate(
        f"(({{top, bottom}}) => ({{top, bottom}}))(document.querySelector('{target}').getBoundingClientRect())"
    )
    assert box["bottom"] > 0, "the browser should have scrolled to the line"
    assert box["top"] < 900


IS_VISIBLE = "(({width, height}) => width > 100 && height > 15)(document.querySelector('%s').getBoundingClientRect())"
STYLE = "(s => ({ground: s.backgroundColor, edge: s.borderLeftColor}))(getComputedStyle(document.querySelector('%s')))"
