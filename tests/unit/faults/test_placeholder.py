"""Tests for the sparse placeholder file, which uses up a store's capacity without using disk space."""

import os
from pathlib import Path

import pytest

from drillyard.runtimes import placeholder

SIZE = 64 << 20


def test_placeholder_is_sparse(tmp_path):
    placeholder.resize(tmp_path, SIZE)
    found = placeholder.file_path(tmp_path).stat()
    assert (found.st_size, found.st_blocks) == (SIZE, 0)
    for _ in range(2):
        placeholder.resize(tmp_path, 0)
    assert not placeholder.file_path(tmp_path).exists()


def test_file_system_without_sparse_files_is_rejected(tmp_path, monkeypatch):
    class Allocated:
        def __init__(self, path, **_):
            self.st_size = os.lstat(path).st_size
            self.st_blocks = self.st_size // 512

    monkeypatch.setattr(Path, "stat", lambda path, **_: Allocated(path))
    with pytest.raises(OSError, match="does not support sparse files"):
        placeholder.resize(tmp_path, SIZE)
    assert not list((tmp_path / "snap").iterdir())
