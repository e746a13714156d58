"""A stand-in for `tiup install`, with the layout, messages, exit codes and weaknesses of TiUP 1.16.5.

Like TiUP, it takes no lock, unpacks in place, treats any non-empty directory as installed, and exits with 0 if the
mirror lacks a component. Its mirror is the folder in TIUP_MIRRORS, which holds one `COMPONENT/VERSION` file per binary.
"""

from __future__ import annotations

import os
import shlex
import shutil
import sys
import time
from dataclasses import dataclass
from pathlib import Path

import pytest

VERSION = "v8.5.5"


@dataclass(frozen=True)
class FakeTiup:
    program: Path
    home: Path
    mirror: Path

    @property
    def calls(self) -> list[str]:
        log = self.mirror / "calls"
        return log.read_text().splitlines() if log.exists() else []

    @property
    def stall(self) -> Path:
        """While this file exists, an installation stops with half of the binary written."""
        return self.mirror / "stall"

    def binary(self, component: str) -> Path:
        return self.home / "components" / component / VERSION / f"{component}-server"

    def is_whole(self, component: str) -> bool:
        return self.binary(component).read_bytes() == (self.mirror / component / VERSION).read_bytes()


def _write_script(path: Path, *arguments: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f'#!/bin/sh\nexec {shlex.join([sys.executable, "-P", *arguments])} "$@"\n')
    path.chmod(0o755)


@pytest.fixture
def tiup(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> FakeTiup:
    """Put the stand-in on PATH, hide any real TiUP, and publish the emulated servers as `VERSION`."""
    fake = FakeTiup(tmp_path / "bin" / "tiup", tmp_path / "tiup-home", tmp_path / "mirror")
    _write_script(fake.program, __file__)
    for component in ("pd", "tikv"):
        _write_script(fake.mirror / component / VERSION, "-m", f"drillyard.emulator.{component}.server")
    others = [folder for folder in os.get_exec_path() if not shutil.which("tiup", path=folder)]
    monkeypatch.setenv("PATH", os.pathsep.join([str(fake.program.parent), *others]))
    monkeypatch.setenv("HOME", str(tmp_path / "user"))
    monkeypatch.setenv("TIUP_HOME", str(fake.home))
    monkeypatch.setenv("TIUP_MIRRORS", str(fake.mirror))
    return fake


def main(arguments: list[str]) -> None:
    mirror, home = Path(os.environ["TIUP_MIRRORS"]), Path(os.environ.get("TIUP_HOME") or Path.home() / ".tiup")
    if not mirror.is_dir():
        sys.exit(f"Error: stat {mirror}: no such file or directory")
    with (mirror / "calls").open("a") as log:
        log.write(" ".join(arguments) + "\n")
    assert arguments[0] == "install"
    component, version = arguments[-1].split(":")
    source, target = mirror / component / version, home / "components" / component / version
    if not source.parent.exists():
        print(f"The component `{component}` not found (may be deleted from repository); skipped")
    elif "--force" not in arguments and any(target.glob("*")):
        print(f"component {component} version {version} is already installed")
    elif not source.exists():
        sys.exit(f"Error: version {version} on linux/amd64 for component {component} not found: unknown version")
    else:
        target.mkdir(parents=True, exist_ok=True)
        binary, content = target / f"{component}-server", source.read_bytes()
        binary.touch(0o755)
        binary.write_bytes(content[: len(content) // 2])
        while (mirror / "stall").exists():
            time.sleep(0.02)
        binary.write_bytes(content)


if __name__ == "__main__":
    main(sys.argv[1:])
