"""Tests for the HTML report in an evidence bundle: its contents, section order and escaping."""

from __future__ import annotations

import re
from dataclasses import replace
from typing import Any

import pytest
from evidence_scenes import AT, HOSTILE, KILLED, LOG, SAMPLE_CONTAINER, deployment, sample_contents

from drillyard.evidence.contents import BundleContents, BundleSubject, PdHttpResponse
from drillyard.evidence.report.components import build_timeline, format_bytes
from drillyard.evidence.report.index import render_report
from drillyard.evidence.report.log_highlights import HEAD_LINES, LogHighlight, classify_log_line, highlight_log
from drillyard.health.report import TimelineEntry, timeline_entry_for_exit
from drillyard.html.markup import el, text
from drillyard.model.member import Exit
from tests.support.html_page import Page


def pages(made: BundleContents) -> dict[str, Page]:
    return {path: Page(html) for path, html in render_report(made)}


def assert_in_order(text: str, *parts: str) -> None:
    at = 0
    for part in parts:
        found = text.find(part, at)
        assert found >= 0, f"{part!r} is missing or out of order"
        at = found + len(part)


def test_index_starts_with_problem_and_fix() -> None:
    made = pages(sample_contents())
    assert sorted(made) == ["index.html", "members/pd0.html", "members/tikv0.html", "members/tikv1.html"]
    assert_in_order(
        made["index.html"].text,
        "member exited",
        "x lost tikv1 (SIGKILL, unexpected)",
        "and one more thing",
        "tikv1 was killed externally (killed)",
        "its data is safe",
        "drillyard start tikv1",
        "drillyard logs tikv1 --name x",
        "its last words",
        "Timeline",
        *("2023-11-14 UTC", "22:12:20.250", "started", "check processes passed", "22:13:15.250", "SIGKILL, unexpected"),
        "check pd-quorum failed",
        "Health checks",
        *("processes", "✗ failed", "pd-quorum", "data-path", "? unknown"),
        "Members",
        *("emulated TiKV", "exited", "1 FATAL", "1 known cause", "1 ERROR", "1 WARN"),
        "Probe results",
        *("pd-self", "unhealthy:", "500 ms", "store-self", "no response: nothing listens"),
        "PD status",
        *("healthy", "Stores", "tikv0", "Up"),
        "Configuration",
        *("replicas per region", "server", "--name=pd0"),
        *("Versions", "1.2.3", "Host", "Linux 6.1 x86_64", "8.0 GiB", "1.0 GiB of 1.0 TiB free"),
        *("Files", "logs/tikv1.log", "100 B omitted"),
        "2 secrets were redacted",
        "Your application's keys",
    )


def test_member_page_shows_exit_and_links_to_log_highlights() -> None:
    page = pages(sample_contents())["members/tikv1.html"]
    assert_in_order(
        page.text,
        *("Log highlights", "1 FATAL, 1 known cause, 1 ERROR, 1 WARN", "giving up"),
        *("State", "exited", "exit code", "none", "SIGKILL (9)", "out of memory", "no", "exit requested", "no"),
        *(
            "127.0.0.1:10020",
            "Timeline",
            "Probe results",
            "Command line",
            "server",
            "logs/tikv1.log",
            "Welcome to TiKV",
        ),
    )
    targets = [href[1:] for href in page.all("href") if href.startswith("#")]
    assert targets == ["log-2", "log-3", "log-4", "log-5"]
    assert set(targets) <= set(page.all("id"))
    classes = {found["id"]: found.get("class", "") for _, found in page.elements if "id" in found}
    assert [classes[f"log-{at}"] for at in range(1, 6)] == ["", "warn", "error", "known", "fatal"]


def test_links_lead_to_pages_and_files_of_the_bundle() -> None:
    made = pages(sample_contents())
    there = {*made, "logs/tikv1.log", "timeline.txt", "pd/pd0.txt"}
    for path, page in made.items():
        root = "../" if "/" in path else ""
        for href in page.all("href"):
            local, _, anchor = href.partition("#")
            assert not local or local.startswith(root)
            assert not local or local.removeprefix(root) in there, href
            assert not anchor or anchor in page.all("id"), href


CONTAINER = {
    **KILLED,
    "container": SAMPLE_CONTAINER,
    "files": None,
    "restarts": 2,
    "exit": Exit(137, None, False, AT - 5, "", True),
}
OTHERS: list[tuple[str, BundleContents]] = [
    ("a container", sample_contents(tikv1=CONTAINER)),
    ("no probe results", replace(sample_contents(), subject=BundleSubject("block-failed", deployment()), pd={})),
    ("no logs", sample_contents({})),
    (
        "PD is unreachable",
        replace(sample_contents(), pd={"pd0": (PdHttpResponse("/health", failure=f"refused {HOSTILE}"),)}),
    ),
    (
        "malformed PD responses",
        replace(
            sample_contents(),
            pd={
                "pd0": tuple(
                    PdHttpResponse(path, 200, body)
                    for path, body in [
                        ("/health", "[]"),
                        ("/pd/api/v1/health", f'[3, {{"name": "{HOSTILE}"}}]'),
                        ("/pd/api/v1/members", "null"),
                        (
                            "/pd/api/v1/stores",
                            f'{{"stores": [1, null, {{"store": 2}}, {{"store": {{"id": "{HOSTILE}"}}}}]}}',
                        ),
                        ("/pd/api/v1/regions/count", "no JSON"),
                    ]
                )
            },
        ),
    ),
]


@pytest.mark.parametrize(
    "made", [sample_contents(), *(made for _, made in OTHERS)], ids=["usual", *(name for name, _ in OTHERS)]
)
def test_pages_escape_input_and_load_no_external_resources(made: BundleContents) -> None:
    for page in pages(made).values():
        assert not [tag for tag, _ in page.elements if tag in ("script", "img", "iframe", "link", "object", "form")]
        assert not [key for _, found in page.elements for key in found if key.startswith("on") or key == "src"]
        assert not re.search(r"https?://|url\(|@import", page.html)
        assert "default-src 'none'" in page.html
        assert "hunter2" not in page.html, "secrets must be redacted"
    everything = "".join(page.text for page in pages(made).values())
    assert HOSTILE in everything, "the markup must still appear as text"


def test_container_health_and_restarts_are_shown() -> None:
    page = pages(sample_contents(tikv1=CONTAINER))["members/tikv1.html"]
    assert_in_order(
        page.text, "exit code", "137", "yes, killed by the kernel", "pingcap/tikv:v8.5.5", "unhealthy", "curl: (7)"
    )
    assert "1 (2 automatic restarts)" in page.text


def test_missing_data_is_labelled() -> None:
    page = pages(OTHERS[1][1])["index.html"]
    assert "3 of 3 members running" in page.text
    assert "the cluster was not being probed" in page.text
    assert "PD was not queried" in page.text
    assert "contains no log for this member" in pages(sample_contents({}))["members/pd0.html"].text


@pytest.mark.parametrize(
    ("line", "mark"),
    [
        ('[2024/05/01 12:00:00.123 +00:00] [FATAL] [server.rs:1] ["x"]', LogHighlight.FATAL),
        ('[2024/05/01 12:00:00.123 +00:00] [ERROR] [server.rs:1] ["x"]', LogHighlight.ERROR),
        ('[2024/05/01 12:00:00.123 +00:00] [WARN] [server.rs:1] ["x"]', LogHighlight.WARN),
        ('[2024/05/01 12:00:00.123 +00:00] [INFO] [server.rs:1] ["an ERROR of somebody"]', None),
        ('[2024/05/01 12:00:00.123 +00:00] [INFO] [x.rs:1] ["no space left on device"]', LogHighlight.KNOWN),
        ('[2024/05/01 12:00:00.123 +00:00] [FATAL] [x.rs:1] ["cluster ID mismatch"]', LogHighlight.FATAL),
        ('{"level":"warn","ts":"2024-05-01","msg":"x"}', LogHighlight.WARN),
        ('{"level":"fatal","msg":"x"}', LogHighlight.FATAL),
        ("panic: runtime error: index out of range", LogHighlight.FATAL),
        ("thread 'main' panicked at src/lib.rs:1:", LogHighlight.FATAL),
        ("Traceback (most recent call last):", LogHighlight.FATAL),
        ("ValueError: x", LogHighlight.ERROR),
        ("error: Found argument '--x' which wasn't expected", LogHighlight.KNOWN),
        ("", None),
    ],
)
def test_classify_log_line(line: str, mark: LogHighlight | None) -> None:
    assert classify_log_line(line) is mark


def test_long_log_shows_head_tail_and_highlights() -> None:
    lines = [f'[INFO] ["line {at}"]' for at in range(1, 10_001)]
    lines[4_999] = '[ERROR] ["in the middle"]'
    found = highlight_log("\n".join(lines), 100)
    numbers = [line.number for line in found.lines]
    assert numbers == [*range(1, HEAD_LINES + 1), 5000, *range(9_901, 10_001)]
    assert ([line.number for line in found.listed], found.total) == ([5000], 10_000)
    page = pages(sample_contents({"logs/tikv1.log": "\n".join(lines)}))["members/tikv1.html"]
    assert f"{4_999 - HEAD_LINES:,} lines omitted" in page.text


@pytest.mark.parametrize(
    "log", ["[ERROR] x\n" * 200_000, f"[INFO] {'<' * 3_000_000}", "\0\x1b[31mred\x1b[0m\x07 \udcff"]
)
def test_a_page_is_bounded_and_readable_whatever_the_log_holds(log: str) -> None:
    page = pages(sample_contents({"logs/tikv1.log": log}))["members/tikv1.html"]
    assert len(page.html) < 2_000_000
    assert not re.search(r"[\0\x07\x1b\udcff]", page.html)


def test_long_timeline_keeps_both_ends() -> None:
    made = sample_contents()
    entries = tuple(TimelineEntry(AT + at, f"entry {at}.") for at in range(2_000))
    page = pages(replace(made, subject=replace(made.subject, timeline=entries)))["index.html"]
    assert "entry 0." in page.text
    assert "entry 1999." in page.text
    assert "entry 1000." not in page.text
    assert "events omitted; see timeline.txt for the full timeline" in page.text


def test_timeline_is_sorted_and_deduplicated() -> None:
    there = deployment(tikv1=KILLED)
    heard = tuple(timeline_entry_for_exit("tikv1", Exit(None, 9, False, AT - ago_s)) for ago_s in (4.9, 90))
    told = build_timeline(BundleSubject("x", there, timeline=heard))
    assert [round(entry.at - AT, 1) for entry in told if "exited" in entry.text] == [-90.0, -4.9]
    assert [entry.at for entry in told] == sorted(entry.at for entry in told)
    assert sum("started" in entry.text for entry in told) == 3


@pytest.mark.parametrize(
    ("content", "html"),
    [
        ("a<b>&\"'", "a&lt;b&gt;&amp;&quot;&#x27;"),
        ("password=x", "password=[redacted]"),
        (el("b", "<"), "<b>&lt;</b>"),
        (el("a", "x", href='"><script>', class_=""), '<a href="&quot;&gt;&lt;script&gt;">x</a>'),
        (3, "3"),
    ],
)
def test_text_is_escaped_and_redacted(content: Any, html: str) -> None:
    assert text(content) == html


@pytest.mark.parametrize(
    ("count", "words"), [(0, "0 B"), (1023, "1023 B"), (1536, "1.5 KiB"), (150 << 30, "150 GiB"), (5 << 40, "5.0 TiB")]
)
def test_format_bytes(count: int, words: str) -> None:
    assert format_bytes(count) == words


def test_sample_log_covers_every_highlight() -> None:
    assert {classify_log_line(line) for line in LOG.splitlines()} == {None, *LogHighlight}
