"""Finds the examples in the documentation and runs them.

A `sh` block runs as one script under `sh -eu`, and a `python` block as a program. HTML comments directly above a block
control how:

    <!-- expect: TEXT -->     the output must contain TEXT
    <!-- exit: N -->          the block exits with code N instead of 0
    <!-- file: NAME -->       save the block, in any language, as a file instead of running it
    <!-- continues -->        use the same directory and clusters as the previous block
    <!-- background -->       keep it running during the following blocks, as if in another terminal
    <!-- after: TEXT -->      first wait until the background block has printed TEXT
    <!-- lane: NAME -->       run it in the lane `clients` or `containers`
    <!-- not run: REASON -->  the block cannot run in a test

Inside a block, `# prints: TEXT` expects a whole line on stdout, and `# says: TEXT` is the same as `expect`.
"""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.support.waiting import until

ROOT = Path(__file__).resolve().parents[2]
RUNBOOK = set(ROOT.glob("docs/reference/runbook/*.md"))  # tests/real/test_runbook.py runs these during their drills
DOCUMENTS = sorted({*ROOT.glob("*.md"), *(ROOT / "docs").rglob("*.md"), *ROOT.glob("images/*.md")} - RUNBOOK)
MARKERS = {"expect", "exit", "file", "continues", "background", "after", "lane", "not run"}
LANES = ("processes", "clients", "containers")
LINKED_FILES = ("yard", ".venv", "examples", "subjects", "scripts", "src", "pyproject.toml", "README.md", "LICENSE")
RUN_BY_CI = re.compile(r"\./yard (check|test|lanes|bench|docs|verify-vendor)\b|\.ci/(run|full)")
NEEDS_DOCKER = re.compile(r"docker compose|--runtime compose")
BLOCK = re.compile(r"^((?:<!--[^\n]*-->\n)*)```(\w*)[^\n]*\n(.*?)^```$", re.MULTILINE | re.DOTALL)


@dataclass(frozen=True)
class Block:
    location: str
    language: str
    text: str
    markers: tuple[tuple[str, str], ...]

    def marked(self, marker: str) -> list[str]:
        return [value for name, value in self.markers if name == marker]

    def command(self) -> list[str]:
        return ["sh", "-euc", self.text] if self.language == "sh" else [sys.executable, "-c", self.text]

    def check(self, done: subprocess.CompletedProcess[str]) -> None:
        output = done.stdout + done.stderr
        assert [str(done.returncode)] == (self.marked("exit") or ["0"]), f"{self.location}: {done.returncode}\n{output}"
        for line in re.findall(r"# prints: (.*)", self.text):
            assert line in done.stdout.splitlines(), f"{self.location} did not print the line {line!r}:\n{output}"
        for fragment in self.marked("expect") + re.findall(r"# says: (.*)", self.text):
            assert fragment in output, f"{self.location} did not print {fragment!r}:\n{output}"


@dataclass(frozen=True)
class Example:
    """Consecutive blocks that share a working directory and a Drillyard home directory."""

    blocks: list[Block]

    def __str__(self) -> str:
        return self.blocks[0].location

    @property
    def lane(self) -> str:
        needs_docker = any(NEEDS_DOCKER.search(block.text) for block in self.blocks)
        marked = (lane for block in self.blocks for lane in block.marked("lane"))
        return next(marked, "containers" if needs_docker else "processes")

    def run(self, environment: Mapping[str, str], wrapper: Sequence[str] = (), timeout_s: float = 240) -> None:
        """Run the blocks in a scratch copy of the checkout's top level. `wrapper` is a command prefix."""
        environment = {**environment, "PATH": f"{Path(sys.executable).parent}{os.pathsep}{environment['PATH']}"}
        with tempfile.TemporaryDirectory() as directory, ExitStack() as background:
            for name in LINKED_FILES:
                Path(directory, name).symlink_to(ROOT / name)
            log = Path(directory, "background.log")
            options = {"stdin": subprocess.DEVNULL, "cwd": directory, "env": environment, "text": True}
            for block in self.blocks:
                command = [*wrapper, *block.command()]
                for text in block.marked("after"):
                    until(lambda text=text: text in log.read_text(), f"{text!r} is printed", timeout_s)
                if names := block.marked("file"):
                    Path(directory, names[0]).parent.mkdir(parents=True, exist_ok=True)
                    Path(directory, names[0]).write_text(block.text)
                elif block.marked("background"):
                    background.enter_context(_in_background(block, command, options, log, timeout_s))
                else:
                    block.check(subprocess.run(command, capture_output=True, timeout=timeout_s, **options))


@contextmanager
def _in_background(block: Block, command: list[str], options: dict, log: Path, timeout_s: float) -> Iterator[None]:
    with log.open("w") as out, subprocess.Popen(command, stdout=out, stderr=out, process_group=0, **options) as process:
        try:
            yield
            block.check(subprocess.CompletedProcess(command, process.wait(timeout_s), log.read_text(), ""))
        finally:
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGTERM)


def parse_blocks(name: str, markdown: str) -> Iterator[Block]:
    for found in BLOCK.finditer(markdown):
        line = markdown.count("\n", 0, found.start(2)) + 1
        markers = tuple(re.findall(r"<!-- ([^:\n]+?)(?:: (.*))? -->", found[1]))
        yield Block(f"{name}:{line}", found[2], found[3], markers)


def blocks_of(document: Path) -> Iterator[Block]:
    return parse_blocks(str(document.relative_to(ROOT)), document.read_text())


def group_into_examples(blocks: Iterable[Block]) -> list[Example]:
    found: list[Example] = []
    for block in blocks:
        is_runnable = block.language in ("sh", "python") and not RUN_BY_CI.search(block.text)
        if block.marked("not run") or not (is_runnable or block.marked("file")):
            continue
        if found and (block.marked("continues") or found[-1].blocks[-1].marked("file")):
            found[-1].blocks.append(block)
        else:
            found.append(Example([block]))
    return found


def examples(*, lane: str) -> list[Example]:
    every = (example for document in DOCUMENTS for example in group_into_examples(blocks_of(document)))
    return [example for example in every if example.lane == lane]


def clear_up(environment: Mapping[str, str]) -> None:
    """Remove any clusters that an example left running."""
    subprocess.run(["./yard", "down", "--all", "--delete-data"], cwd=ROOT, env=environment, capture_output=True)
