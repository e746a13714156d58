"""Tail and follow log files.

Reads are capped regardless of file size, and an unreadable file is treated as empty. Following uses polling, because
members write directly to their files.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from pathlib import Path

TAIL_BYTES = 1 << 20
HEAD_BYTES = 64 << 10  # the start of a log has the server's version, configuration and start-up errors
FOLLOW_POLL_S = 0.1
_CHUNK = 1 << 20


def tail(path: Path) -> bytes:
    """Return the last 1 MiB of a file."""
    try:
        with path.open("rb") as file:
            file.seek(max(0, path.stat().st_size - TAIL_BYTES))
            return file.read(TAIL_BYTES)
    except OSError:
        return b""


def head_and_tail(path: Path) -> bytes:
    """Return the start and end of a file, with a marker line in place of any omitted middle part."""
    try:
        with path.open("rb") as file:
            size = path.stat().st_size
            if size <= HEAD_BYTES + TAIL_BYTES:
                return file.read(HEAD_BYTES + TAIL_BYTES)
            head = file.read(HEAD_BYTES)
            file.seek(size - TAIL_BYTES)
            return _join_with_marker(head, file.read(TAIL_BYTES), size)
    except OSError:
        return b""


def truncate_middle(content: bytes, head: int, tail: int) -> bytes:
    """Shorten the content to the whole lines within its first `head` and last `tail` bytes."""
    if len(content) <= head + tail:
        return content
    return _join_with_marker(content[:head], content[len(content) - tail :], len(content))


def _join_with_marker(head: bytes, tail: bytes, size: int) -> bytes:
    head = head[: head.rfind(b"\n") + 1]
    tail = tail[tail.find(b"\n") + 1 :] if b"\n" in tail[:-1] else tail
    return b"%s[drillyard: %d bytes omitted]\n%s" % (head, size - len(head) - len(tail), tail)


def tail_lines(path: Path, count: int) -> tuple[str, ...]:
    return last_lines(tail(path), count)


def last_lines(content: bytes, count: int) -> tuple[str, ...]:
    lines = content.decode("utf-8", "replace").splitlines()
    return tuple(lines[max(0, len(lines) - count) :])


def sort_by_mtime(paths: Sequence[Path]) -> list[Path]:
    """Sort files by modification time, oldest first. Output lines have no timestamps to sort by."""
    return sorted(paths, key=_written_at)


def _written_at(path: Path) -> float:
    try:
        found = path.stat()
    except OSError:
        return 0.0
    return found.st_mtime if found.st_size else 0.0


async def follow(paths: Sequence[tuple[str, Path]], poll_s: float = FOLLOW_POLL_S) -> AsyncIterator[tuple[str, str]]:
    """Yield (member, line) for each line appended to the files, indefinitely."""
    followed = [_LogFollower(member, path) for member, path in paths]
    while True:
        lines = [(one.member, text) for one in followed for text in one.read()]
        for line in lines:
            yield line
        await asyncio.sleep(0 if lines else poll_s)


class _LogFollower:
    """Reads the lines appended to a file. If the file shrinks, reading restarts from its beginning."""

    def __init__(self, member: str, path: Path) -> None:
        self.member = member
        self._path = path
        self._offset = path.stat().st_size if path.exists() else 0
        self._partial_line = b""

    def read(self) -> list[str]:
        try:
            size = self._path.stat().st_size
            if size == self._offset:
                return []
            if size < self._offset:
                self._offset, self._partial_line = 0, b""
            with self._path.open("rb") as file:
                file.seek(self._offset)
                data = file.read(_CHUNK)
        except OSError:
            return []
        self._offset += len(data)
        *whole, self._partial_line = (self._partial_line + data).split(b"\n")
        return [line.decode("utf-8", "replace") for line in whole]
