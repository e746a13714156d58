"""Writes an evidence bundle to disk, as a directory and a `.tar.gz` archive that only the owner can read.

The directory has a `.partial` suffix until it is complete, so a bundle with its final name is never half written. An
interrupted bundle is left in place, because it is still useful evidence. Nothing is overwritten or deleted, except
the bundle's own `.partial` archive.

Secrets are redacted from all text. There is a size limit for each file and for the whole bundle. An oversized file
keeps its beginning and its end, with a line in between that gives the number of omitted bytes. Write errors raise
OSError.
"""

from __future__ import annotations

import os
import tarfile
import time
from collections.abc import Iterator, Mapping
from pathlib import Path

from drillyard.evidence.contents import BundleFile
from drillyard.html.redaction import redact
from drillyard.runtimes import logs

FILE_BYTES = 1 << 20  # enough for any record or response from a single-machine cluster
LOG_BYTES = logs.HEAD_BYTES + logs.TAIL_BYTES + (1 << 10)  # the most that a runtime returns per log
# Keeps the bundle under 64 MiB including the report, and the archive small enough to attach to a ticket or email.
BUNDLE_BYTES = 48 << 20
PARTIAL = ".partial"
ARCHIVE = ".tar.gz"
_MAX_BUNDLES_PER_SECOND = 1000


class BundleWriter:
    """A bundle that is being written."""

    def __init__(self, parent: Path, reason: str, now: float) -> None:
        self._path, self._partial_dir = _reserve_name(parent, reason, now)
        self._bytes_left = BUNDLE_BYTES
        self.redacted = 0
        self.kept: list[BundleFile] = []

    def write(self, path: str, content: str | bytes, limit: int = FILE_BYTES) -> str:
        """Write a file, redacting secrets and truncating it to `limit` bytes. Return the text that was written."""
        raw = content if isinstance(content, bytes) else content.encode("utf-8", "surrogateescape")
        found = redact(raw.decode("utf-8", "surrogateescape"))
        clean = found.text.encode("utf-8", "surrogateescape")
        room = min(limit, self._bytes_left)
        head = min(logs.HEAD_BYTES, room // 8)
        short = logs.truncate_middle(clean, head, room - head)
        self.redacted += found.count
        self._bytes_left = max(0, self._bytes_left - len(short))
        self._add_file(path, short, cut=max(0, len(clean) - len(short)))
        return short.decode("utf-8", "replace")

    def write_all(self, files: Mapping[str, bytes]) -> dict[str, str]:
        """Write several files and return the written text for each path.

        Logs are written last and share the remaining space, so a large log cannot crowd out the others.
        """
        is_log = {path: path.startswith("logs/") for path in files}
        written = {}
        for at, path in enumerate(sorted(files, key=lambda path: (is_log[path], path))):
            share = self._bytes_left // (len(files) - at)
            written[path] = self.write(path, files[path], min(LOG_BYTES, share) if is_log[path] else FILE_BYTES)
        return written

    def write_html(self, path: str, text: str) -> None:
        """Write an HTML report file unchanged. Rendering has already redacted it and limited its size."""
        self._add_file(path, text.encode("utf-8", "replace"), cut=0)

    def finish(self) -> Path:
        """Create the archive, rename the directory to its final name and return that path."""
        archive = self._path.with_name(self._path.name + ARCHIVE)
        draft = archive.with_name(archive.name + PARTIAL)
        try:
            with (
                os.fdopen(os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb") as file,
                tarfile.open(fileobj=file, mode="w:gz", compresslevel=6) as tar,
            ):
                tar.add(self._partial_dir, arcname=self._path.name, filter=_strip_owner)
            draft.replace(archive)
        finally:
            draft.unlink(missing_ok=True)
        self._partial_dir.rename(self._path)
        return self._path

    def _add_file(self, path: str, data: bytes, cut: int) -> None:
        for parent in reversed(Path(path).parents):
            # Create each level separately, because `parents=True` applies the mode only to the last directory.
            (self._partial_dir / parent).mkdir(mode=0o700, exist_ok=True)
        _write(self._partial_dir / path, data)
        self.kept.append(BundleFile(path, len(data), cut))


def _strip_owner(entry: tarfile.TarInfo) -> tarfile.TarInfo:
    """Remove the owner from an archive entry. User names are private, and IDs are meaningless on other machines."""
    entry.uid = entry.gid = 0
    entry.uname = entry.gname = ""
    return entry


def find_newest_bundle(parent: Path) -> Path | None:
    """Return the most recently completed bundle in `parent`, or None."""
    return max(_completed_bundles(parent), key=lambda path: path.stat().st_mtime, default=None)


def _completed_bundles(parent: Path) -> Iterator[Path]:
    if parent.is_dir():
        yield from (path for path in parent.iterdir() if path.is_dir() and path.suffix != PARTIAL)


def _reserve_name(parent: Path, reason: str, now: float) -> tuple[Path, Path]:
    """Reserve an unused bundle name. Return the final path and the newly created `.partial` directory."""
    parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    stem = f"{time.strftime('%Y%m%dT%H%M%SZ', time.gmtime(now))}-{reason}"
    for number in range(1, _MAX_BUNDLES_PER_SECOND):
        path = parent / (stem if number == 1 else f"{stem}-{number}")
        draft = path.with_name(path.name + PARTIAL)
        try:
            draft.mkdir(mode=0o700)
        except FileExistsError:
            continue
        if not path.exists():  # no race: the `.partial` directory reserves the name
            return path, draft
        draft.rmdir()
    raise FileExistsError(f"{parent} contains too many bundles with the same timestamp")


def _write(path: Path, data: bytes) -> None:
    with os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb") as file:
        file.write(data)
