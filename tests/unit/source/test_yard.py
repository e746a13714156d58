"""Tests for `./yard` in a fresh checkout, using fake Python and uv executables."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest
from packaging.specifiers import SpecifierSet

from tools.lanes.table import read_lanes

ROOT = Path(__file__).parents[3]
PYTHON = """#!/bin/sh
case "$*" in
    *get_default_verify_paths*) echo /system/certificates ;;
    *"pip "*) [ "$PIP_CERT" = /system/certificates ] || { echo "certificate verify failed"; exit 1; } ;;
esac
"""
UV = """#!/bin/sh
case "$*" in sync*) [ "$UV_SYSTEM_CERTS" = true ] || { echo "invalid peer certificate"; exit 1; } ;; esac
"""


def run_yard(checkout: Path, python: str, uv: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    programs = {"python": python, "uv": uv, "drillyard": "#!/bin/sh\necho installed\n"}
    folder = checkout / ".venv" / "bin"
    folder.mkdir(parents=True)
    for name, text in programs.items():
        (folder / name).write_text(text)
        (folder / name).chmod(0o755)
    for name in ("yard", "uv.lock", "pyproject.toml"):
        shutil.copy(ROOT / name, checkout)
    environment = {name: value for name, value in os.environ.items() if name != "PIP_CERT"}
    done = subprocess.run([checkout / "yard", *arguments], env=environment, capture_output=True, text=True)
    assert done.stdout == "installed\n"
    return done


@pytest.mark.parametrize(
    ("command", "has_extras"),
    [("version", False), ("drill run x --operator rules", False), ("drill run x --operator mcp", True), ("web", False)],
)
def test_commands_get_the_packages_that_they_need(tmp_path: Path, command: str, has_extras: bool) -> None:
    run_yard(tmp_path, "#!/bin/sh\n", '#!/bin/sh\necho "$*" >> "$(dirname "$0")/calls"\n', *command.split())
    assert ("--extra mcp" in (tmp_path / ".venv" / "bin" / "calls").read_text()) == has_extras


def test_packages_are_installed_through_a_proxy_with_a_certificate_of_its_own(tmp_path: Path) -> None:
    done = run_yard(tmp_path, PYTHON, UV, "version")
    assert done.stderr.count("trying again with the system's certificate store") == 2


def write_fake_python(path, minor):
    """Write a fake Python 3.`minor`. It cannot create a virtual environment, so `./yard` exits after choosing it."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"""#!/bin/sh
case $1 in
    -c) exec {sys.executable} -S -c "import sys; sys.version_info = (3, {minor}, 1); $2" ;;
    --version) echo Python 3.{minor} ;;
    *) exit 1 ;;
esac
""")
    path.chmod(0o755)


def run_with_pythons(checkout, pythons, **environment):
    for name, minor in pythons.items():
        write_fake_python(checkout / "bin" / name, minor)
    for name in ("dirname", "rm"):
        (checkout / "bin" / name).symlink_to(shutil.which(name))
    shutil.copy(ROOT / "yard", checkout)
    environment["PATH"] = str(checkout / "bin")
    return subprocess.run([checkout / "yard", "version"], env=environment, capture_output=True, text=True).stderr


@pytest.mark.parametrize("minor", range(10, 17))
def test_accepts_exactly_the_supported_python_versions(tmp_path, minor):
    supported = SpecifierSet(tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["requires-python"])
    expected = f"creating .venv with Python 3.{minor}" if f"3.{minor}" in supported else "no Python 3.11 to 3.14 found"
    assert expected in run_with_pythons(tmp_path, {"python3": minor})


def test_too_new_python_is_skipped_even_in_existing_venv(tmp_path):
    write_fake_python(tmp_path / ".venv" / "bin" / "python", 15)
    assert "creating .venv with Python 3.14" in run_with_pythons(tmp_path, {"python3": 15, "python3.14": 14})


@pytest.mark.parametrize(("minor", "expected"), [(13, "with Python 3.13"), (15, "is not Python 3.11 to 3.14")])
def test_yard_python_variable_is_validated(tmp_path, minor, expected):
    assert expected in run_with_pythons(tmp_path, {"python3": 11, "my python": minor}, YARD_PYTHON="my python")


def test_referenced_lanes_and_test_paths_exist() -> None:
    text = (ROOT / "yard").read_text()
    lanes = {name for names in re.findall(r"\) lanes ([a-z -]+) ;;", text) for name in names.split()}
    assert lanes == set(read_lanes()) - {"overloaded", "long"}
    named = set(re.findall(r"tests/[\w/.]+", text))
    assert named >= {"tests/unit/emulator/fuzz", "tests/real"}
    assert [path for path in sorted(named) if not (ROOT / path.rstrip(".")).exists()] == []
