"""Every runbook page is complete, and none of its commands escapes testing by accident."""

import re
import subprocess

import pytest

from drillyard.drills import catalogue
from tools.runbook.steps import LANGUAGES, MARKERS, SECTIONS, parse_steps, read_procedure, read_steps

every_page = pytest.mark.parametrize("drill", catalogue.names("oncall"))


@every_page
def test_a_page_has_all_sections_and_links_to_a_source(drill):
    page = read_procedure(drill)
    assert tuple(re.findall(r"(?m)^## (.*)", page)) == SECTIONS
    assert "](https://" in page.partition("## Sources")[2]


@every_page
def test_the_output_is_checked_when_confirming_and_verifying(drill):
    checked = (step for step in read_steps(drill) if step.is_run and step.marked("expect") + step.marked("matches"))
    assert {"Confirm", "Verify"} <= {step.section for step in checked}


@every_page
def test_markers_and_shell_syntax_are_valid(drill):
    steps = read_steps(drill)
    for step in steps:
        assert {name for name, _ in step.markers} <= set(MARKERS), step.location
        assert step.language in (*LANGUAGES, "", "sql", "text", "yaml"), step.location
        assert all(step.marked("not run")), f"{step.location} needs a reason"
    script = "".join(step.text for step in steps if step.language == "sh")
    assert subprocess.run(["bash", "-n"], input=script, text=True, capture_output=True).stderr == ""


def test_an_action_replaces_the_block_below_it():
    page = "## Repair\n\n<!-- set: A=1 -->\n\n<!-- action: start -->\n```sh\ntiup\n```\n\n"
    page += "## Verify\n\n```promql\nup\n```\n"
    assert [(step.section, step.markers, step.is_run) for step in parse_steps("page", page)] == [
        ("Repair", (("set", "A=1"),), False),
        ("Repair", (("action", "start"),), False),
        ("Verify", (), True),
    ]
