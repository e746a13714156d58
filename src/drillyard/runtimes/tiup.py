"""Gets the vendor's PD and TiKV binaries through TiUP, the vendor's package manager.

TiUP is run only to install a missing binary, because even `tiup --binary` may contact the mirror. It gets the user's
own environment and configuration, and never starts a server.

TiUP takes no lock, unpacks in place, and considers a version installed as soon as its directory is not empty. This
module therefore serialises installations with a lock, and marks each one as unfinished until TiUP has succeeded.
"""

from __future__ import annotations

import asyncio
import os
import re
import shutil
import sys
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from drillyard.errors import Busy, ExecutableUnusable, Misuse
from drillyard.inputs.limits import short_repr
from drillyard.model.topology import Role
from drillyard.system.locks import try_lock

INSTALL_COMMAND = "curl --proto '=https' --tlsv1.2 -sSf https://tiup-mirrors.pingcap.com/install.sh | sh"
INSTALL_TIMEOUT_S = 3600.0
LOCK_POLL_S = 0.1
OUTPUT_LINES = 3  # how many of TiUP's last lines an error quotes
_VERSION = re.compile(r"v?([0-9]{1,4}\.[0-9]{1,4}\.[0-9]{1,4}(?:-[0-9A-Za-z][0-9A-Za-z.-]{0,63})?)")


def parse_version(text: str) -> str:
    """Return the version as TiUP spells it, with a leading `v`. Raises Misuse unless it names exactly one release."""
    found = _VERSION.fullmatch(text) if isinstance(text, str) else None
    if found is None:
        raise Misuse(f"{short_repr(text)} is not a PD and TiKV version", "give a full version, such as v8.5.5")
    return f"v{found[1]}"


async def install(version: str, roles: Sequence[Role]) -> dict[Role, str]:
    """Return the path of each role's server binary, after installing those that are missing.

    Raises Misuse for an invalid version, and ExecutableUnusable if TiUP is missing or fails.
    """
    version = parse_version(version)
    home = _tiup_home()
    components = [_Component(home, role, version) for role in roles]
    if not all(component.is_installed for component in components):
        program = _find_tiup(home, version)
        try:
            async with _installation_lock(home) as lock:
                for component in components:
                    if not component.is_installed:  # another process may have installed it in the meantime
                        await _install_component(program, component, lock)
        except OSError as error:
            raise ExecutableUnusable(
                f"cannot install {version} with {program}: {error}",
                f"check that `tiup --version` works and that {home} is writable, or set TIUP_HOME to another folder",
            ) from error
    return {component.role: str(component.binary) for component in components}


@dataclass(frozen=True, slots=True)
class _Component:
    """One version of one server in TiUP's home directory."""

    home: Path
    role: Role
    version: str

    @property
    def spec(self) -> str:
        return f"{self.role.value}:{self.version}"

    @property
    def binary(self) -> Path:
        return self.home / "components" / self.role.value / self.version / f"{self.role.value}-server"

    @property
    def unfinished_marker(self) -> Path:
        return self.home / f"drillyard-installing-{self.role.value}-{self.version}"

    @property
    def has_binary(self) -> bool:
        return shutil.which(self.binary) is not None

    @property
    def is_installed(self) -> bool:
        # The marker is created before the binary, so this order cannot mistake a half-written file for a whole one.
        return self.has_binary and not self.unfinished_marker.exists()


def _tiup_home() -> Path:
    return Path(os.environ.get("TIUP_HOME") or Path.home() / ".tiup").absolute()


def _find_tiup(home: Path, version: str) -> str:
    """Look on PATH, and then where TiUP's installer puts it, since PATH changes only in the next shell."""
    for candidate in ("tiup", home / "bin" / "tiup", Path.home() / ".tiup" / "bin" / "tiup"):
        if found := shutil.which(candidate):
            return found
    raise ExecutableUnusable(
        f"TiUP is needed to download PD and TiKV {version}, but `tiup` is neither on PATH nor in {home / 'bin'}",
        f"install it with `{INSTALL_COMMAND}`, or use --pd-binary and --tikv-binary, or --runtime compose",
    )


@asynccontextmanager
async def _installation_lock(home: Path) -> AsyncIterator[int]:
    """Hold the lock and yield its descriptor. All versions share it, because they share TiUP's manifest files."""
    path = home / "drillyard.lock"
    handle = _open_lock(path)
    try:
        if not try_lock(handle):
            _show_progress("waiting for another TiUP download to finish")
            try:
                async with asyncio.timeout(INSTALL_TIMEOUT_S):
                    while not try_lock(handle):  # noqa: ASYNC110  # a blocking `flock` could not be cancelled
                        await asyncio.sleep(LOCK_POLL_S)
            except TimeoutError:
                raise Busy(f"another command has locked {path}", "stop its download, then try again") from None
        yield handle
    finally:
        os.close(handle)


def _open_lock(path: Path) -> int:
    path.parent.mkdir(parents=True, exist_ok=True)
    return os.open(path, os.O_RDWR | os.O_CREAT, 0o666)


async def _install_component(program: str, component: _Component, lock: int) -> None:
    _show_progress(f"downloading {component.spec} with TiUP into {component.binary.parent}")
    force = ["--force"] if component.binary.parent.exists() else []  # TiUP would accept an interrupted download
    component.unfinished_marker.touch()
    try:
        code, output = await _run([program, "install", *force, component.spec], lock)
    except TimeoutError:
        problem = f"TiUP did not install {component.spec} within {INSTALL_TIMEOUT_S / 60:g} minutes"
        raise ExecutableUnusable(problem, f"run `tiup install --force {component.spec}` to see its progress") from None
    if code == 0 or not component.has_binary:
        component.unfinished_marker.unlink(missing_ok=True)
    if not component.is_installed:  # TiUP exits with 0 if the mirror lacks the whole component
        said = "; ".join([line.strip() for line in output.splitlines() if line.strip()][-OUTPUT_LINES:])
        outcome = f"did not install {component.binary}" if code == 0 else f"could not install {component.spec}"
        raise ExecutableUnusable(
            f"TiUP {outcome}: {said or f'it exited with code {code}'}",
            f"choose a version from `tiup list {component.role.value}`; if that fails too, check `tiup mirror show`",
        )


async def _run(argv: Sequence[str], lock: int) -> tuple[int, str]:
    """Run TiUP and return its exit code and output. It inherits the lock, in case it outlives this process."""
    process = await asyncio.create_subprocess_exec(
        *argv,
        stdin=asyncio.subprocess.DEVNULL,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
        pass_fds=(lock,),
    )
    try:
        async with asyncio.timeout(INSTALL_TIMEOUT_S):
            output, _ = await process.communicate()
    finally:
        if process.returncode is None:
            with suppress(ProcessLookupError):
                process.kill()
        code = await process.wait()
    return code, output.decode(errors="replace")


def _show_progress(text: str) -> None:
    """Write to stderr, because a download takes minutes and most callers show no progress events."""
    sys.stderr.write(f"{text}\n")
    sys.stderr.flush()
