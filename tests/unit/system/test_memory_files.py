"""Test that a directory in shared memory is used only if it is private and has enough space."""

import os

import pytest

from drillyard.system import memory_files
from drillyard.system.memory_files import private_directory


@pytest.fixture(autouse=True)
def enough_space(monkeypatch):
    monkeypatch.setattr(memory_files, "MIN_FREE_BYTES", 0)


def test_the_directory_is_private_and_reused(tmp_path):
    directory = private_directory(tmp_path)
    assert directory.stat().st_mode & 0o777 == 0o700
    assert private_directory(tmp_path) == directory


def test_a_directory_that_others_can_read_is_not_used(tmp_path):
    private_directory(tmp_path).chmod(0o755)
    assert private_directory(tmp_path) is None


def test_a_symbolic_link_is_not_used(tmp_path):
    directory = private_directory(tmp_path)
    directory.symlink_to(directory.rename(tmp_path / "elsewhere"))
    assert private_directory(tmp_path) is None


def test_another_users_directory_is_not_used(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "geteuid", lambda: os.getuid() + 1)
    assert private_directory(tmp_path) is None


def test_a_missing_or_small_file_system_is_not_used(tmp_path, monkeypatch):
    assert private_directory(tmp_path / "missing") is None
    monkeypatch.setattr(memory_files, "MIN_FREE_BYTES", 1 << 80)
    assert private_directory(tmp_path) is None
