"""The suite versions and counts in the manual are right, and versions change only in a minor release."""

import re

import drillyard
from drillyard.drills import catalogue
from drillyard.drills.rulesets.shift.tools import TOOLS
from tests.support.doc_examples import DOCUMENTS, ROOT
from tools import fact_blocks, pages, performance_page

RELEASED_SUITES = ("0.16", {"basics": 6, "oncall": 10, "oncall-hard": 8, "episodes": 3, "shifts": 5})
MANUAL = {path: path.read_text() for path in DOCUMENTS if path.name != "CHANGELOG.md"}


def find_in_handwritten_text(pattern):
    for path, text in MANUAL.items():
        handwritten = performance_page.BLOCK.sub("", fact_blocks.BLOCK.sub("", text)).partition(pages.GENERATED)[0]
        yield from ((str(path.relative_to(ROOT)), found) for found in re.findall(pattern, handwritten))


def test_suite_versions_change_only_in_a_minor_release():
    minor_release, versions = RELEASED_SUITES
    assert drillyard.__version__.startswith(f"{minor_release}."), "record the new minor release in RELEASED_SUITES"
    assert versions == catalogue.VERSIONS, "a new suite version needs a new minor release"


def test_no_suite_version_is_written_by_hand():
    suite = "|".join(catalogue.SUITES)
    assert list(find_in_handwritten_text(rf"`(?:{suite})`(?: suite)?(?: is)?\s(?:v|version\s)?\d+\b")) == []


def test_handwritten_counts_of_oncall_drills_are_right():
    counts = find_in_handwritten_text(r"\b(\d+)\s(?:`oncall`\sdrills|drills\s(?:of|in)\sthe\s`oncall`)")
    assert {int(count) for _, count in counts} == {len(catalogue.names("oncall"))}


def test_handwritten_counts_of_plain_tools_are_right():
    assert {int(count) for _, count in find_in_handwritten_text(r"\b(\d+)\stools\b")} == {len(TOOLS)}


def test_generated_blocks_are_only_on_pages_that_are_regenerated():
    assert {path for path, text in MANUAL.items() if fact_blocks.BLOCK.search(text)} == set(pages.PAGES_WITH_FACTS)


def test_a_result_for_an_older_suite_is_marked():
    current = catalogue.VERSIONS["basics"]
    text = fact_blocks.update_blocks(f"<!-- generated: versions basics={current} oncall=1 -->\n<!-- end -->", {})
    assert f"for `basics` v{current}, `oncall` v1 (**older than the current v" in text
