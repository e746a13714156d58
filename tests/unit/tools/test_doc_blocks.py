"""No command in the documentation escapes testing by accident, and the install commands can work."""

import os
import re

import pytest

from tests.support.doc_examples import DOCUMENTS, LANES, MARKERS, ROOT, blocks_of, group_into_examples, parse_blocks

BLOCKS = [block for document in DOCUMENTS for block in blocks_of(document)]
COMMAND = re.compile(r"(\$ )?(\./yard|drillyard|docker|pip|python3?|pytest|kubectl|curl|inspect|harbor) [a-z-]")


def test_commands_are_in_sh_blocks():
    handwritten = [block for block in BLOCKS if "reference/commands.md" not in block.location]
    assert [block.location for block in handwritten if block.language != "sh" and COMMAND.match(block.text)] == []


def test_markers_are_valid():
    for block in BLOCKS:
        assert {name for name, _ in block.markers} <= MARKERS, block.location
        assert set(block.marked("lane")) <= set(LANES), block.location
        assert all(block.marked("not run")), f"{block.location} needs a reason"


def test_nothing_advises_installing_drillyard_from_pypi():
    from_pypi = re.compile(r"""(pip install|uv add|pipx install) ['"]?drillyard\b(?![/-]|(\[[\w,]+\])? @)""")
    files = [*DOCUMENTS, *ROOT.glob("src/**/*.py"), *ROOT.glob("examples/*.py")]
    assert [path for path in files if from_pypi.search(path.read_text())] == []


@pytest.mark.parametrize(("marker", "passes"), [("expect: hello", True), ("expect: bye", False), ("exit: 3", False)])
def test_continued_blocks_share_files_and_check_their_markers(marker, passes):
    page = "<!-- file: a -->\n```text\nhello\n```\n\n```sh\nmv a b\n```\n\n"
    page += f"<!-- continues -->\n<!-- {marker} -->\n```sh\ncat b\n```\n"
    (example,) = group_into_examples(parse_blocks("page", page))
    if passes:
        example.run(os.environ)
    else:
        with pytest.raises(AssertionError, match="page:12"):
            example.run(os.environ)
