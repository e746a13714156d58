"""The generated documentation is complete and up to date, and every page is in the navigation."""

from __future__ import annotations

import inspect
import re
from pathlib import Path

import pytest

import drillyard
from drillyard import api
from drillyard.health.causes.catalogue import VERIFY_CAUSES
from drillyard.health.causes.exit_rules import EXIT_RULES
from drillyard.health.causes.state_rules import STATE_RULES
from tools import api_page, causes_page, commands_page, pages, performance_page, screenshots, site

DOCS = pages.DOCS
NAV = re.findall(r"^ +- [^:\n]+: (\S+\.md)$", (pages.ROOT / "mkdocs.yml").read_text(), re.MULTILINE)


def test_generated_pages_are_fresh() -> None:
    stale = [path.name for path in pages.stale_files()]
    assert not stale, f"run ./yard docs pages and commit {stale}"


def test_the_navigation_lists_every_page_once() -> None:
    there = {str(path.relative_to(DOCS)) for path in DOCS.rglob("*.md")} | set(site.TOP_LEVEL_PAGES)
    of_runbook = set(re.findall(r"\]\((runbook/.*?)\)", (DOCS / "reference/runbook.md").read_text()))
    assert sorted([*NAV, *(f"reference/{page}" for page in of_runbook)]) == sorted(there)


def test_every_command_and_option_is_on_the_page() -> None:
    page = (DOCS / "reference/commands.md").read_text()
    for path, command in commands_page.walk():
        section = re.search(rf"^## {path}\n.*?(?=^## |\Z)", page, re.MULTILINE | re.DOTALL)
        assert section is not None, path
        for parameter in command.params:
            for name in parameter.opts if parameter.param_type_name == "option" else [parameter.metavar]:
                assert f"{name}" in section[0], f"{path} {name}"
        assert commands_page.first_line(command) in section[0]


def test_every_cause_has_an_anchor_and_says_what_to_do() -> None:
    page = (DOCS / "reference/causes.md").read_text()
    for name in VERIFY_CAUSES:
        section = re.search(rf"^## `{name}`\n.*?(?=^## |\Z)", page, re.MULTILINE | re.DOTALL)
        assert section is not None, name
        assert re.match(r"## .*\n\n[^-\n]", section[0]), f"{name}: no description"
        for part in ("**Example message:**", "**Effect on data:**", "**Fix:**"):
            assert part in section[0], f"{name}: {part}"
        assert "{" not in section[0].replace("{}", ""), f"{name}: something is not filled in"
    shown = [known.meaning.partition(" ")[2] for known in STATE_RULES]
    assert all(words in page for words in shown)


def test_every_cause_is_listed_under_a_symptom_and_has_an_example() -> None:
    led = {name for _, names in causes_page.SYMPTOMS for name in names}
    assert led == set(VERIFY_CAUSES), "tools/causes_page.py: SYMPTOMS"
    wanted = {name for name in VERIFY_CAUSES if causes_page.needs_example(name)}
    assert wanted == set(causes_page.EXAMPLES), "tools/causes_page.py: EXAMPLES"


@pytest.mark.parametrize("name", ["cluster-id-mismatch", "port-taken", "bad-flag", "disk-full", "open-files"])
def test_the_example_of_an_exit_matches_its_pattern(name: str) -> None:
    pattern = next(kind.pattern for kind in EXIT_RULES if kind.name == name)
    assert re.search(pattern, causes_page.EXAMPLES[name], re.IGNORECASE)


@pytest.mark.parametrize(
    ("pattern", "expected"),
    [
        ("exec format error", ["exec format error"]),
        (r"a.*|b (?:c|d)?e.*", ["a…", "b (?:c|d)?e…"]),
        (r"-server: \S+\.toml: (?P<found>.*)", [r"-server: \S+\.toml: …"]),
    ],
)
def test_a_pattern_is_shown_as_its_alternatives(pattern: str, expected: list[str]) -> None:
    assert causes_page.split_alternatives(pattern) == expected


def test_the_api_pages_list_every_public_name() -> None:
    page = "".join((DOCS / f"reference/python-{name}.md").read_text() for name in ("api", "types"))
    listed = set(re.findall(r"^(?:### |\| `)(\w+)", page, re.MULTILINE))
    assert {*api.__all__, *drillyard.__all__} - listed == {"DEFAULT_NAME"}


def test_the_api_page_keeps_docstring_paragraphs() -> None:
    summary, details = inspect.cleandoc(api.ClusterOptions.__doc__ or "").split("\n\n", 1)
    assert f"{summary}\n\n{details}" in api_page.text()


def test_the_api_page_reads_comments_above_and_beside_a_field() -> None:
    source = "class Row:\n    # two\n    # lines\n    above: int\n    beside: int = 0  # inline\n    bare: int = 0\n"
    assert api_page.field_comments(source) == {"above": "two lines", "beside": "inline", "bare": ""}


@pytest.mark.parametrize("handle", ["Cluster", "Yard"])
def test_every_call_of_a_handle_says_what_it_does(handle: str) -> None:
    silent = [name for name, member in api_page.members(getattr(api, handle)) if not member.__doc__]
    assert not silent, "a docstring is missing"


def test_pictures_are_there_and_need_nothing_from_elsewhere() -> None:
    taken = {path.stem for path in screenshots.SHOTS.iterdir()}
    assert taken == set(screenshots.NAMES), "./yard docs shots takes them"
    for path in screenshots.SHOTS.glob("*.svg"):
        text = path.read_text()
        assert re.findall(r"https?://[^\"' <]+", text) == ["http://www.w3.org/2000/svg"], path.name
        assert "<image" not in text
        assert "url(" not in text


def shown_pictures(document: Path) -> list[Path]:
    return [document.parent / found for found in re.findall(r"!\[[^\]]*\]\(([^)]+)\)", document.read_text())]


def test_every_picture_is_shown_somewhere() -> None:
    shown = {path.resolve() for one in (pages.ROOT / "README.md", *DOCS.rglob("*.md")) for path in shown_pictures(one)}
    assert shown == {*screenshots.SHOTS.iterdir(), *performance_page.PLOTS.glob("*.svg")}
