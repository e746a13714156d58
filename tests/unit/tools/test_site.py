"""The MkDocs hooks rewrite links for the site and reject external resources."""

from __future__ import annotations

import pytest
from mkdocs.exceptions import PluginError

from tools import site

HOME = ("README.md", "index.md")  # source file, site page
GUIDE = ("docs/guides/attach.md", "guides/attach.md")


@pytest.mark.parametrize(
    ("source", "page", "link", "expected"),
    [
        (*GUIDE, "[a](../reference/command-line.md#exit-codes)", "[a](../reference/command-line.md#exit-codes)"),
        (*GUIDE, "[a](topology.md)", "[a](topology.md)"),
        (*GUIDE, "[a](../../ARCHITECTURE.md#layout)", "[a](../architecture.md#layout)"),
        (*GUIDE, "[the images](../../images/)", "the images"),
        (*GUIDE, "[a](../../LICENSE)", "a"),
        (*GUIDE, "[a](../../README.md)", "[a](../index.md)"),
        (*GUIDE, "![a](../shots/up.svg)", "![a](../shots/up.svg)"),
        (*HOME, "[a](subjects/tikv/docker-compose.yaml)", "[a](docker-compose.yaml)"),
        (*HOME, "[a](docs/guides/topology.md)", "[a](guides/topology.md)"),
        (*HOME, "[a](https://tikv.org)", "[a](https://tikv.org)"),
        (*HOME, "[a](#here)", "[a](#here)"),
        (*HOME, "![a](docs/shots/up.svg)", "![a](shots/up.svg)"),
    ],
)
def test_links_work_in_a_checkout_and_on_the_site(source: str, page: str, link: str, expected: str) -> None:
    assert site.LINK.sub(lambda found: site.rewrite_link(found, source, page), link) == expected


def test_a_link_to_a_missing_file_is_an_error() -> None:
    with pytest.raises(PluginError, match="points to a missing file"):
        site.LINK.sub(lambda found: site.rewrite_link(found, *GUIDE), "[a](../NOWHERE.md)")


@pytest.mark.parametrize(
    ("text", "is_loaded"),
    [
        ('<script src="https://unpkg.com/x.js"></script>', True),
        ('<script src="assets/x.js"></script>', False),
        ('<link rel="stylesheet" href="//fonts.example/css">', True),
        ('<link rel="preconnect" href="https://fonts.example">', True),
        ('<link rel="stylesheet" href="assets/main.css">', False),
        ("@font-face { src: url(https://cdn.example/a.woff2) }", True),
        ("a { background: url(data:image/svg+xml;base64,AA) }", False),
        ('<img src="http://example.com/badge.svg">', True),
        ('<a href="https://tikv.org">TiKV</a>', False),
    ],
)
def test_external_resources_are_detected(text: str, is_loaded: bool) -> None:
    assert (site.EXTERNAL_RESOURCE.search(text) is not None) == is_loaded
