"""MkDocs hooks that publish files from outside docs/, rewrite links and reject external resources.

README.md and the other top-level documents are published directly, so docs/ needs no copies. Links are written
to work in a checkout and are rewritten for the site. A link to an unpublished file becomes plain text, because the
repository's URL is unknown. A link to a missing file is an error.
"""

from __future__ import annotations

import posixpath
import re
from pathlib import Path
from typing import Any

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.exceptions import PluginError
from mkdocs.structure.files import File, Files
from mkdocs.structure.pages import Page

ROOT = Path(__file__).resolve().parents[1]
TOP_LEVEL_PAGES = {  # site page -> source file
    "index.md": "README.md",
    "architecture.md": "ARCHITECTURE.md",
    "contributing.md": "CONTRIBUTING.md",
    "changelog.md": "CHANGELOG.md",
}
COMPOSE_FILE = "subjects/tikv/docker-compose.yaml"  # offered as a download on the site
PAGES = {source: page for page, source in TOP_LEVEL_PAGES.items()}
FENCE = re.compile(r"(^```.*?^```$)", re.MULTILINE | re.DOTALL)
LINK = re.compile(r"\[(?P<words>[^\]]*)\]\((?P<target>[^)\s]+)\)")
EXTERNAL_RESOURCE = re.compile(
    r"""<(?:script|img|iframe|source|embed)[^>]*\ssrc=["']?(?:https?:)?//"""
    r"""|<link[^>]*\srel=["']?(?:stylesheet|preconnect|dns-prefetch|preload|icon)[^>]*\shref=["']?(?:https?:)?//"""
    r"""|(?:@import|url\()\s*["']?(?:https?:)?//""",
    re.IGNORECASE,
)


def on_files(files: Files, *, config: MkDocsConfig, **_: Any) -> Files:
    for page, source in TOP_LEVEL_PAGES.items():
        files.append(File.generated(config, page, content=(ROOT / source).read_text(encoding="utf-8")))
    files.append(File.generated(config, Path(COMPOSE_FILE).name, abs_src_path=str(ROOT / COMPOSE_FILE)))
    return files


def on_page_markdown(markdown: str, *, page: Page, **_: Any) -> str:
    name = page.file.src_uri
    source = TOP_LEVEL_PAGES.get(name, f"docs/{name}")
    parts = FENCE.split(markdown)  # alternates between prose and fenced code blocks
    parts[::2] = [LINK.sub(lambda found: rewrite_link(found, source, name), part) for part in parts[::2]]
    return "".join(parts)


def rewrite_link(found: re.Match[str], source: str, page: str) -> str:
    """Rewrite a Markdown link from the file `source` so that it works on the site page `page`."""
    path, _, anchor = found["target"].partition("#")
    if not path or "://" in path or path.startswith("mailto:"):
        return found[0]
    to = posixpath.normpath(posixpath.join(posixpath.dirname(source), path))
    if not (ROOT / to).exists():
        raise PluginError(f"{source}: {found[0]} points to a missing file")
    if to in PAGES:
        at = PAGES[to]
    elif to == COMPOSE_FILE:
        at = Path(COMPOSE_FILE).name
    elif to.startswith("docs/") and (ROOT / to).is_file():
        at = to.removeprefix("docs/")
    else:
        return found["words"]
    relative = posixpath.relpath(at, posixpath.dirname(page) or ".")
    return f"[{found['words']}]({relative}{'#' if anchor else ''}{anchor})"


def on_post_build(*, config: MkDocsConfig, **_: Any) -> None:
    """Fail the build if a page loads an external resource, which would let a third party track readers."""
    for path in sorted(Path(config.site_dir).rglob("*")):
        if path.suffix in {".html", ".css", ".svg"}:
            found = EXTERNAL_RESOURCE.search(path.read_text(encoding="utf-8"))
            if found is not None:
                raise PluginError(f"{path} loads an external resource: {found[0]}")
