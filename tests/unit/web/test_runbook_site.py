"""Tests of the runbook that the dashboard serves, and of the links to it."""

import pytest

from drillyard.drills import catalogue
from drillyard.errors import Misuse
from drillyard.health.causes.catalogue import ALL_CAUSES
from drillyard.health.causes.runbook_pages import RUNBOOK_PAGES
from drillyard.health.findings.rules import RULES
from drillyard.html.markdown import render_markdown
from drillyard.web.runbook_site import links_by_cause, render_runbook_page
from tests.support.html_page import Page


def test_every_finding_has_a_link_and_every_named_page_exists():
    links = links_by_cause()
    assert {rule.cause for rule in RULES} | RUNBOOK_PAGES.keys() <= ALL_CAUSES.keys() == links.keys()
    assert {name for names in RUNBOOK_PAGES.values() for name in names} <= set(catalogue.names("oncall"))
    assert (links["gc-off"], links["slow-disk"]) == ("runbook/gc-never-ran", "runbook/cause-slow-disk")


def test_a_cause_lists_its_pages_or_says_that_it_has_none():
    assert Page(render_runbook_page("cause-link-slow")).all("href") == ["./", "jittery-store", "far-pd-leader", "./"]
    assert "no procedure for this cause" in render_runbook_page("cause-versions-differ")


def test_a_page_links_only_to_what_is_installed():
    links = Page(render_runbook_page("slow-store")).all("href")
    assert {"./#variables", "two-slow-stores"} <= set(links)
    assert not [link for link in links if link.endswith(".md")]
    index = Page(render_runbook_page(""))
    assert "variables" in index.all("id")
    assert set(catalogue.names("oncall")) == set(index.all("href")) - {"./"}


@pytest.mark.parametrize("name", ["../runbook", "cause-gremlins", "slow-disk"])
def test_other_names_have_no_page(name):
    with pytest.raises(Misuse, match="the runbook has no page"):
        render_runbook_page(name)


def test_html_in_markdown_stays_text():
    assert render_markdown("<b>x</b> `<i>` [y](z)", lambda target: "") == (
        '<div class="prose"><p>&lt;b&gt;x&lt;/b&gt; <code>&lt;i&gt;</code> y</p></div>'
    )
