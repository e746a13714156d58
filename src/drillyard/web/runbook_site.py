"""The installed runbook as HTML pages, which the dashboard serves under `runbook/`.

Its pages are the index (""), one for each drill, and `cause-NAME`, which leads from a finding to the drills' pages.
"""

from __future__ import annotations

import re

from drillyard.drills import runbook
from drillyard.health.causes.catalogue import ALL_CAUSES
from drillyard.health.causes.runbook_pages import RUNBOOK_PAGES
from drillyard.html import markdown
from drillyard.html.markup import app_bar, el, link, page

_CAUSE_PREFIX = "cause-"
_PAGE_LINK = re.compile(r"(?:runbook/|\.\./)?([\w-]+)\.md(#[\w-]+)?")


def links_by_cause() -> dict[str, str]:
    """Return each cause's URL, relative to the dashboard. A cause with only one page links straight to it."""
    only_pages = {cause: pages[0] for cause, pages in RUNBOOK_PAGES.items() if len(pages) == 1}
    return {cause: f"runbook/{only_pages.get(cause, _CAUSE_PREFIX + cause)}" for cause in ALL_CAUSES}


def render_runbook_page(name: str) -> str:
    """Return the page as an HTML document. Raises Misuse if there is no such page."""
    cause = name.removeprefix(_CAUSE_PREFIX)
    if not name:
        source = runbook.read_index()
    elif cause != name and cause in ALL_CAUSES:
        source = _describe_cause(cause)
    else:
        source = runbook.read_page(name)
    body = el("section", markdown.render_markdown(source, _resolve_link))
    return page(_title(source), app_bar(link("./", "Runbook")), body, style=markdown.STYLE)


def _describe_cause(cause: str) -> str:
    meaning = ALL_CAUSES[cause].removesuffix(" No subject is required.")
    pages = [f"- [{_title(runbook.read_page(name))}]({name}.md)" for name in RUNBOOK_PAGES.get(cause, ())]
    advice = (
        "These incidents can lead to this finding. Each page starts with the commands that confirm it."
        if pages
        else "The runbook has no procedure for this cause, so follow the fix that the finding gives."
    )
    index = "For other incidents, [look up the alert](../runbook.md)."
    return "\n\n".join((f"# {cause}", meaning, advice, "\n".join(pages), index))


def _title(source: str) -> str:
    return source.partition("\n")[0].removeprefix("# ")


def _resolve_link(target: str) -> str:
    """Only the runbook is installed, so a link to the rest of the manual becomes text."""
    if target.startswith(("https://", "#")):
        return target
    if (found := _PAGE_LINK.fullmatch(target)) is None:
        return ""
    name, anchor = found[1], found[2] or ""
    if name == "runbook":
        return f"./{anchor}"
    return name + anchor if runbook.find_page(name) else ""
