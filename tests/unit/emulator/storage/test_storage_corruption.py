"""Test that corrupted files cause a corruption error or return correct data, but never wrong data.

Corruption in the unsynced tail of a write-ahead log looks like a power cut and may lose those writes, so the tests
sync everything first.
"""

from __future__ import annotations

import random
import shutil
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

from drillyard.emulator.host.data_directory import DataDirectory
from drillyard.emulator.host.rocksdb_logs import intact_length
from drillyard.emulator.host.storage import Storage, StorageFailed, StorageOpenError, StorageOptions, StorageProblem

OPTIONS = StorageOptions(memtable_bytes=64 << 10, cache_bytes=64 << 10, reserve_bytes=0, low_water_bytes=0)
WRITER = """
import os, random, signal, sys
from drillyard.emulator.host.storage import Batch, Storage, StorageOptions
options = StorageOptions(memtable_bytes=64 << 10, cache_bytes=64 << 10, reserve_bytes=0, low_water_bytes=0)
storage = Storage.open(sys.argv[1], "tikv", options)
chance = random.Random(5)
for number in range(60):
    batch = Batch()
    for _ in range(20):
        batch.put(b"k%06d" % chance.randrange(800), chance.randbytes(150))
    batch.delete(b"k%06d" % chance.randrange(800))
    storage.write(batch)
storage.sync()
os.kill(os.getpid(), signal.SIGKILL)
"""
FLIPS = 40


@pytest.fixture(scope="module")
def intact(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A data directory with SST files and a write-ahead log, left by a SIGKILL after a complete sync.

    The directory is recreated if RocksDB flushed a table after the last sync.
    """
    for _ in range(20):
        data = tmp_path_factory.mktemp("intact") / "data"
        subprocess.run([sys.executable, "-c", WRITER, str(data)], timeout=60)
        if is_noted(data):
            break
    assert is_noted(data)
    assert list((data / "db").glob("*.sst"))
    assert any(log.stat().st_size for log in (data / "db").glob("*.log"))
    return data


def is_noted(data: Path) -> bool:
    """True if the recorded sync position covers the whole MANIFEST."""
    (manifest,) = (data / "db").glob("MANIFEST-*")
    directory = DataDirectory(data)
    directory.acquire("tikv", 0)
    noted = directory.load_manifest_position()
    directory.release()
    return noted is not None and noted[1] == manifest.stat().st_size


def read(data: Path) -> list[tuple[bytes, bytes]]:
    storage = Storage.open(data, "tikv", OPTIONS)
    try:
        return storage.scan(b"k", b"l", 1 << 30)
    finally:
        storage.close()


def flip(files: list[Path], random_below: random.Random) -> str:
    file = random_below.choice([file for file in files if file.stat().st_size])
    content = bytearray(file.read_bytes())
    place = random_below.randrange(len(content))
    for at in range(place, min(len(content), place + random_below.choice((1, 1, 8, 200)))):
        content[at] ^= random_below.randrange(1, 256)
    file.write_bytes(content)
    return f"{file.name} at {place} of {len(content)}"


def test_no_flip_of_bytes_gives_wrong_data(intact: Path, tmp_path: Path) -> None:
    right = read(shutil.copytree(intact, tmp_path / "right"))
    assert len(right) > 500
    outcomes: Counter[str] = Counter()
    for seed in range(FLIPS):
        random_below = random.Random(seed)
        data = shutil.copytree(intact, tmp_path / f"flip {seed}")
        kinds = ("*.sst", "*.log", "*.sst", "*.log", "MANIFEST-*", "CURRENT")
        where = flip(sorted((data / "db").glob(kinds[seed % len(kinds)])), random_below)
        try:
            found = read(data)
        except (StorageOpenError, StorageFailed) as error:
            outcomes[f"{type(error).__name__} {error.cause.name}"] += 1
        else:
            assert found == right, (seed, where)
            outcomes["right"] += 1
        shutil.rmtree(data, ignore_errors=True)  # a RocksDB thread may still be using the directory
    assert outcomes.keys() <= {"StorageOpenError CORRUPTED", "StorageFailed CORRUPTED", "right"}, outcomes
    assert outcomes["StorageOpenError CORRUPTED"] > 5, outcomes


def test_a_manifest_that_ends_too_early_is_refused(intact: Path, tmp_path: Path) -> None:
    """Regression test: RocksDB treats the truncation as a torn write, and opens without some of its tables."""
    data = shutil.copytree(intact, tmp_path / "data")
    (manifest,) = (data / "db").glob("MANIFEST-*")
    whole = manifest.read_bytes()
    assert intact_length(manifest) == len(whole)
    manifest.write_bytes(whole[:-20])
    with pytest.raises(StorageOpenError) as refused:
        read(data)
    assert refused.value.cause is StorageProblem.CORRUPTED
    manifest.write_bytes(whole + whole[:5])  # a torn write after the synced part is acceptable
    assert read(data)
