"""Delayed lines reach their file when the block ends, and a failure to write them is reported."""

import errno
import os
from contextlib import contextmanager
from pathlib import Path

import psutil
import pytest

from drillyard.errors import RuntimeRefusal
from drillyard.system.delayed_file import delay_writes
from drillyard.system.locks import hold_lock, is_held


@contextmanager
def delayed(path: Path, mode: str = "a"):
    with hold_lock(path) as lock, path.open(mode, encoding="utf-8") as file, delay_writes(file, lock) as out:
        yield out


def test_lines_are_written_only_when_the_block_ends(tmp_path):
    text = "naïve\n" * 100_000  # more than a pipe holds
    with delayed(path := tmp_path / "file") as out:
        out.write(text)
        out.flush()
        assert path.read_bytes() == b""
    assert path.read_text(encoding="utf-8") == text
    assert not is_held(path)


def test_another_copy_of_the_pipe_does_not_block_the_end(tmp_path):
    with delayed(path := tmp_path / "file") as out:
        out.write("line\n")
        copy = os.dup(out.fileno())
    os.close(copy)
    assert path.read_text() == "line\n"


def test_a_write_error_is_raised(tmp_path):
    with pytest.raises(OSError, match="Bad file descriptor") as raised, delayed(path := tmp_path / "file", "r") as out:
        out.write("line\n")
    assert (raised.value.errno, raised.value.filename) == (errno.EBADF, str(path))


def test_a_killed_helper_is_reported(tmp_path):
    others = set(psutil.Process().children())
    with pytest.raises(RuntimeRefusal, match="was killed by signal 9"), delayed(tmp_path / "file"):
        (set(psutil.Process().children()) - others).pop().kill()
