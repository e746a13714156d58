"""Tests that evidence bundles are written atomically, are private and size-limited, and contain no secrets."""

from __future__ import annotations

import os
import stat
import tarfile
from pathlib import Path

import pytest

from drillyard.evidence import bundle as bundles
from drillyard.evidence.bundle import BUNDLE_BYTES, FILE_BYTES, LOG_BYTES, BundleWriter, find_newest_bundle
from drillyard.runtimes import logs

AT = 1_000_000.5


def names(parent: Path) -> list[str]:
    return sorted(path.name for path in parent.iterdir())


def test_bundle_gets_final_name_only_when_complete(tmp_path: Path) -> None:
    bundle = BundleWriter(tmp_path / "e", "why", AT)
    bundle.write("a/b/c.txt", "text")
    bundle.write_html("index.html", "<p>")
    assert names(tmp_path / "e") == ["19700112T134640Z-why.partial"]
    assert find_newest_bundle(tmp_path / "e") is None
    path = bundle.finish()
    assert names(tmp_path / "e") == ["19700112T134640Z-why", "19700112T134640Z-why.tar.gz"]
    assert find_newest_bundle(tmp_path / "e") == path
    archive = path.with_name(f"{path.name}.tar.gz")
    for one in (path, archive, *path.rglob("*")):
        assert stat.S_IMODE(one.stat().st_mode) == (0o700 if one.is_dir() else 0o600), one
    with tarfile.open(archive) as tar:
        held = {one.name: one for one in tar.getmembers() if one.isfile()}
        assert sorted(held) == [f"{path.name}/a/b/c.txt", f"{path.name}/index.html"]
        for name in held:
            packed = tar.extractfile(name)
            assert packed is not None
            assert packed.read() == (tmp_path / "e" / name).read_bytes()


def test_concurrent_bundles_get_distinct_names(tmp_path: Path) -> None:
    made = [BundleWriter(tmp_path, "why", AT) for _ in range(2)]
    made[1].finish()
    made.append(BundleWriter(tmp_path, "why", AT))
    assert [one.finish().name[-5:] for one in (made[0], made[2])] == ["Z-why", "why-3"]


def test_partial_bundle_is_kept_but_ignored(tmp_path: Path) -> None:
    BundleWriter(tmp_path, "why", AT).write("a.txt", "text")
    assert find_newest_bundle(tmp_path) is None
    assert BundleWriter(tmp_path, "why", AT).finish().name == "19700112T134640Z-why-2"
    assert (tmp_path / "19700112T134640Z-why.partial" / "a.txt").read_text() == "text"


def test_failed_archive_leaves_no_partial_archive(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    bundle = BundleWriter(tmp_path, "why", AT)
    bundle.write("a.txt", "text")

    def full(*_: object, **__: object) -> None:
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(tarfile.TarFile, "add", full)
    with pytest.raises(OSError, match="No space left"):
        bundle.finish()
    assert names(tmp_path) == ["19700112T134640Z-why.partial"]


def test_a_long_file_keeps_both_ends_and_says_what_is_missing(tmp_path: Path) -> None:
    bundle = BundleWriter(tmp_path, "why", AT)
    lines = "".join(f"line {at:08}\n" for at in range(200_000))
    written = bundle.write("long.txt", lines)
    assert len(written) <= FILE_BYTES + 100
    assert written.startswith("line 00000000\n")
    assert written.endswith("line 00199999\n")
    told = [line for line in written.splitlines() if not line.startswith("line ")]
    missing = len(lines) - sum(len(line) + 1 for line in written.splitlines() if line.startswith("line "))
    assert told == [f"[drillyard: {missing} bytes omitted]"]
    assert bundle.kept[0].size == len(written)
    assert bundle.kept[0].cut == len(lines) - len(written)


def test_long_logs_share_the_size_budget(tmp_path: Path) -> None:
    bundle = BundleWriter(tmp_path, "why", AT)
    line = b"x" * 99 + b"\n"
    log = line * (LOG_BYTES // len(line))
    files = {f"logs/tikv{at}.log": b"first\n" + log + b"last\n" for at in range(100)}
    written = bundle.write_all({**files, "deployment/plan.json": b"{}", "logs/short.log": b"short\n"})
    assert written["deployment/plan.json"] == "{}"
    assert written["logs/short.log"] == "short\n"
    assert sum(one.size for one in bundle.kept) <= BUNDLE_BYTES + 100 * len(files)
    for path in files:
        assert written[path].startswith("first\n")
        assert written[path].endswith("last\n")
        assert len(written[path]) > BUNDLE_BYTES // 110


def test_file_is_replaced_by_note_when_budget_is_exhausted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bundles, "BUNDLE_BYTES", 10)
    bundle = BundleWriter(tmp_path, "why", AT)
    assert bundle.write("a.txt", "0123456789") == "0123456789"
    assert bundle.write("b.txt", "text") == "[drillyard: 4 bytes omitted]\n"


def test_secrets_are_redacted_and_other_bytes_preserved(tmp_path: Path) -> None:
    bundle = BundleWriter(tmp_path, "why", AT)
    shown = bundle.write("a.log", b"password=hunter2 \xff\xfe\nregion_id=2\n")
    bundle.write("b.json", '{"token": "a1", "secret": "b2"}')
    path = bundle.finish()
    assert (path / "a.log").read_bytes() == b"password=[redacted]\nregion_id=2\n"
    assert "�" not in shown
    assert bundle.redacted == 3
    again = BundleWriter(tmp_path, "again", AT)
    assert again.write("raw.log", b"key=\xff\xfe\n") == "key=��\n"
    assert (again.finish() / "raw.log").read_bytes() == b"key=\xff\xfe\n"


@pytest.mark.parametrize("size", [0, 10, logs.HEAD_BYTES + logs.TAIL_BYTES])
def test_a_log_that_is_not_long_is_kept_whole(tmp_path: Path, size: int) -> None:
    path = tmp_path / "x.log"
    path.write_bytes(os.urandom(size))
    assert logs.head_and_tail(path) == path.read_bytes()


def test_long_log_keeps_head_and_tail(tmp_path: Path) -> None:
    path = tmp_path / "x.log"
    path.write_text("Welcome\n" + "x" * 100 + "\n" + f"{'y' * 999}\n" * 3_000 + "Bye\n")
    kept = logs.head_and_tail(path).decode()
    assert len(kept) < logs.HEAD_BYTES + logs.TAIL_BYTES + 100
    assert kept.startswith("Welcome\n")
    assert kept.endswith("y\nBye\n")
    assert kept.count("bytes omitted") == 1
    assert set(map(len, kept.splitlines()[2:-1])) <= {999, len("[drillyard: 1234567 bytes omitted]")}
    assert logs.head_and_tail(tmp_path / "nothing") == b""
