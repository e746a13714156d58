"""Convert Markdown to HTML. Everything goes through `el`, so HTML in the source stays text."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import TYPE_CHECKING

from drillyard.html.markup import Html, code, el, link, text

if TYPE_CHECKING:
    from markdown_it.tree import SyntaxTreeNode

STYLE = """
.prose{max-width:56rem}.prose p,.prose table{margin:.6rem 0}
.prose :is(p,li,td) code{padding:0 .2em;border-radius:3px;background:var(--panel)}
body>.appbar~section .prose h2{margin-top:1.5rem}
"""


def render_markdown(source: str, resolve_link: Callable[[str], str], top_level: int = 1) -> Html:
    """`resolve_link` returns the URL for a link's target, or "" to show the link as text.

    `top_level` is the HTML heading level of the source's title.
    """
    from markdown_it import MarkdownIt
    from markdown_it.tree import SyntaxTreeNode

    def render(node: SyntaxTreeNode) -> Html:
        inner = Html("".join(map(render, node.children)))
        match node.type:
            case "text":
                return text(node.content)
            case "softbreak" | "hardbreak":
                return Html(" ")
            case "code_inline":
                return code(node.content)
            case "fence" | "code_block":
                return el("pre", node.content, class_="block")
            case "link":
                return _render_link(str(node.attrs["href"]), inner, resolve_link)
            case "heading":
                level = min(6, int(node.tag[1]) + top_level - 1)
                return el(f"h{level}", inner, id=_anchor(node.children[0].content) if top_level == 1 else "")
            case "table":
                return el("div", el("table", inner), class_="wide")
            case "root" | "inline" | "image":
                return inner
        return inner if node.hidden else el(node.tag, inner)

    tokens = MarkdownIt("commonmark", {"html": False}).enable("table").parse(source)
    return el("div", render(SyntaxTreeNode(tokens)), class_="prose")


def _render_link(target: str, inner: Html, resolve_link: Callable[[str], str]) -> Html:
    if url := resolve_link(target):
        return link(url, inner)
    return Html(inner + text(f" ({target})")) if target.startswith("https://") else inner


def _anchor(heading: str) -> str:
    return "-".join(re.findall(r"\w+", heading.lower()))
