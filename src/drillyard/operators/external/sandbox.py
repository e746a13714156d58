"""Runs an operator program without a sandbox, in bubblewrap, or in a Docker container.

A sandbox mounts the system's programs, pd-ctl, the operator's own files and the trial's directory, all read-only. It
has its own PID namespace and environment variables. It shares the host network, which the operator needs to reach the
cluster and a model API.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

import drillyard
from drillyard.errors import Misuse, StartRefused
from drillyard.operators.external import supervisor
from drillyard.operators.external.process_group import LaunchSpec, make_local_launch
from drillyard.system.http_server import LOOPBACK
from drillyard.system.processes import IS_LINUX

IMAGE, IMAGE_VARIABLE = "python:3", "DRILLYARD_SANDBOX_IMAGE"
SYSTEM_PATH = "/usr/local/bin:/usr/bin:/bin"
PD_CTL = "/tools/pd-ctl"
TMP = "/tmp"  # noqa: S108  # private to the sandbox
PROBE_TIMEOUT_S = 30.0
_SYSTEM = ("/usr", "/bin", "/sbin", "/lib", "/lib32", "/lib64")
_ETC = ("alternatives", "ca-certificates", "hosts", "ld.so.cache", "nsswitch.conf", "pki", "resolv.conf", "ssl/certs")
_ISOLATION = "no access to the Drillyard home directory, drill files or member processes; shares the host network"


class ProgramEnvironment(Protocol):
    @property
    def isolation_description(self) -> str:
        """A description of how the operator is isolated, recorded on the tape."""

    @property
    def python_executable(self) -> str:
        """The Python interpreter that is available in this environment."""

    def build_launch_spec(self, words: Sequence[str], variables: Mapping[str, str], folder: Path) -> LaunchSpec:
        """Return a `LaunchSpec` that runs the command here. `folder` holds the operator's task and MCP config files."""


class NoSandbox:
    isolation_description = "none: the program runs as the same user as Drillyard"
    python_executable = sys.executable

    def __init__(self, program: str) -> None:
        _find_executable(program)

    def build_launch_spec(self, words: Sequence[str], variables: Mapping[str, str], folder: Path) -> LaunchSpec:
        return make_local_launch(words, bypass_proxy({**os.environ, **variables}), folder)


@dataclass(frozen=True, slots=True)
class SharedHostResources:
    """The host paths and environment variables to share with a sandbox. The directory `home` is never shared."""

    paths: tuple[Path, ...]
    variables: Mapping[str, str]
    home: Path

    def paths_to_mask(self, shown: Iterable[Path]) -> Iterator[Path]:
        """Yield the directories to hide within the mounted paths `shown`, as paths inside the sandbox.

        The Drillyard home directory is hidden. So is any copy of the drillyard package, because it contains the
        drills.
        """
        secret = (self.home.resolve(), Path(drillyard.__file__).parent.resolve())
        for path in shown:
            real = path.resolve()
            yield from (path / one.relative_to(real) for one in secret if one.is_relative_to(real) and one.is_dir())
            for prefix in (path, path / "local") if path.is_dir() else ():
                yield from prefix.glob("lib/python*/*-packages/drillyard")


def create_sandbox(words: Sequence[str], paths: Sequence[Path], names: Sequence[str], home: Path) -> ProgramEnvironment:
    """Create a bubblewrap or Docker sandbox for the command.

    `paths` are extra paths to mount, and `names` are environment variables to pass through. Raises RuntimeRefusal if
    a path or variable does not exist, or if no sandbox can be started.
    """
    for path in paths:
        if not path.exists():
            raise Misuse(f"{path} does not exist", "pass an existing file or directory to --sandbox-path")
    for name in names:
        if name not in os.environ:
            raise Misuse(
                f"the environment variable {name!r} is not set", "export it, and pass only its name to --sandbox-env"
            )
    files = [Path(word) for word in words if os.path.isfile(word)]  # noqa: PTH113  # Path.is_file() raises on very long arguments
    shown = tuple(Path(os.path.abspath(path)) for path in (*paths, *files))  # noqa: PTH100  # must not resolve symlinks
    shared = SharedHostResources(shown, {name: os.environ[name] for name in names}, home)
    image = os.environ.get(IMAGE_VARIABLE)
    if not image and (bwrap := shutil.which("bwrap")):
        return Bubblewrap(bwrap, words[0], shared)
    if docker := shutil.which("docker"):
        return ContainerSandbox(docker, image or IMAGE, shared)
    raise Misuse("a sandbox needs bubblewrap or Docker, and neither is on the PATH", "install one of them")


class Bubblewrap:
    isolation_description = f"sandbox (bubblewrap): {_ISOLATION}"

    def __init__(self, bwrap: str, program: str, shared: SharedHostResources) -> None:
        self._shared = shared
        self._program = _find_executable(program)
        if self._program.parent.name == "shims":  # a version manager's shim would not work inside the sandbox
            self._program = _find_executable(program, SYSTEM_PATH)
        python = Path(sys.executable).resolve()
        self.python_executable = str(python)
        system = [Path(one) for one in _SYSTEM if Path(one).exists()]
        own = {*shared.paths, *_installation_paths(self._program), *_installation_paths(python)}
        shown = [*system, *_drop_nested_paths(own, system)]
        self._options = [
            *(bwrap, "--unshare-all", "--share-net", "--unshare-user", "--uid", "1000", "--gid", "1000"),
            *("--cap-drop", "ALL", "--die-with-parent", "--new-session"),
            *("--proc", "/proc", "--remount-ro", "/proc", "--dev", "/dev", "--tmpfs", TMP),
            *(word for path in shown for word in ("--ro-bind", str(path), str(path))),
            *(word for name in _ETC for word in ("--ro-bind-try", f"/etc/{name}", f"/etc/{name}")),
            *(("--ro-bind", pd_ctl, PD_CTL) if (pd_ctl := shutil.which("pd-ctl")) else ()),
        ]
        self._mounted_paths = shown
        _check_sandbox_starts(
            (*self._options, "/bin/sh", "-c", ":"),
            "bubblewrap",
            f"enable user namespaces, or set {IMAGE_VARIABLE} to use Docker instead",
        )

    def build_launch_spec(self, words: Sequence[str], variables: Mapping[str, str], folder: Path) -> LaunchSpec:
        (folder / "passwd").write_text(f"operator:x:1000:1000::{TMP}:/bin/sh\n", encoding="utf-8")
        here = str(Path.cwd())
        command = (
            *self._options,
            *(word for path in self._shared.paths_to_mask(self._mounted_paths) for word in ("--tmpfs", str(path))),
            *("--ro-bind", str(folder), str(folder), "--ro-bind", str(folder / "passwd"), "/etc/passwd"),
            *("--dir", here, "--chdir", here, "--", str(self._program), *words[1:]),
        )
        own = {"PATH": f"{self._program.parent}:{SYSTEM_PATH}:{Path(PD_CTL).parent}", "HOME": TMP, "LANG": "C.UTF-8"}
        return make_local_launch(command, bypass_proxy({**own, **self._shared.variables, **variables}), folder)


class ContainerSandbox:
    """A sandbox that uses a Docker container.

    supervisor.py runs inside the container, and makes the container exit when the stdin of `docker run` is closed.
    """

    python_executable = "python3"

    def __init__(self, docker: str, image: str, shared: SharedHostResources) -> None:
        self.isolation_description = f"sandbox (container, image {image}): {_ISOLATION}"
        self._docker, self._image, self._shared = docker, image, shared
        fix = f"start Docker and run `docker pull {image}`, or set {IMAGE_VARIABLE} to an image with Python and curl"
        _check_sandbox_starts((docker, "image", "inspect", "--", image), "the sandbox container", fix)

    def build_launch_spec(self, words: Sequence[str], variables: Mapping[str, str], folder: Path) -> LaunchSpec:
        inner = str(shutil.copy(supervisor.__file__, folder))
        # Skip the system directories, because the image provides its own.
        shown = _drop_nested_paths({*self._shared.paths, folder}, [Path(one) for one in _SYSTEM])
        passed = bypass_proxy({**self._shared.variables, **variables}, is_forced=True)
        mounts = [(str(path), str(path)) for path in shown]
        if IS_LINUX and (pd_ctl := shutil.which("pd-ctl")):
            mounts.append((pd_ctl, "/usr/local/bin/pd-ctl"))
        command = (
            *(self._docker, "run", "--rm", "--interactive", "--network", "host", "--log-driver", "none"),
            *("--user", f"{os.getuid()}:{os.getgid()}", "--cap-drop", "ALL", "--security-opt", "no-new-privileges"),
            *(word for source, target in mounts for word in ("--volume", f"{source}:{target}:ro")),
            *(word for path in set(self._shared.paths_to_mask(shown)) for word in ("--tmpfs", str(path))),
            *(word for name in (f"HOME={TMP}", *passed) for word in ("--env", name)),
            *(
                "--workdir",
                str(Path.cwd()),
                "--entrypoint",
                self.python_executable,
                self._image,
                "-I",
                inner,
                "",
                *words,
            ),
        )
        return LaunchSpec(command, {**os.environ, **passed})


def bypass_proxy(environment: Mapping[str, str], *, is_forced: bool = IS_LINUX) -> dict[str, str]:
    """Add the session's host and PD's to `no_proxy` and `NO_PROXY`. A proxy cannot reach them, and URLs are secret.

    Set `is_forced` to do so even if no variable names a proxy, as when Docker or a `.env` file adds one later.
    That is not the default on macOS, where Python ignores the system's proxy settings once `no_proxy` is set.
    """
    if not (is_forced or any(name.lower().endswith("_proxy") for name in environment)):
        return dict(environment)
    pd_hosts = (address.rpartition(":")[0].strip("[]") for address in environment.get("PD_ENDPOINTS", "").split(","))
    hosts, result = (LOOPBACK, *pd_hosts), dict(environment)
    for name, other in (("no_proxy", "NO_PROXY"), ("NO_PROXY", "no_proxy")):
        listed = [host.strip() for host in (environment.get(name) or environment.get(other, "")).split(",")]
        # Most clients accept the wildcard only by itself.
        result[name] = "*" if listed == ["*"] else ",".join(dict.fromkeys(filter(None, (*listed, *hosts))))
    return result


def _find_executable(program: str, path: str | None = None) -> Path:
    found = shutil.which(program, path=path)
    if found is None:
        fix = "pass a command such as 'exec:python3 my-operator.py'"
        raise Misuse(f"{program} was not found or is not executable", fix)
    return Path(os.path.abspath(found))  # noqa: PTH100  # resolving the symlink would bypass a virtual environment


def _installation_paths(program: Path) -> Iterator[Path]:
    """Yield the paths needed to run `program`, including its virtual environment and interpreter, if any."""
    yield from _follow_symlinks(program)
    prefix = program.parent.parent
    if (prefix / "pyvenv.cfg").is_file():
        yield prefix
        yield from _follow_symlinks(prefix / "bin" / "python")


def _follow_symlinks(program: Path) -> Iterator[Path]:
    """Yield each path in the program's symlink chain and, for a Python interpreter, its installation prefix."""
    yield program
    prefix = program.parent.parent
    if program.is_symlink():
        yield from _follow_symlinks(Path(os.path.normpath(program.parent / program.readlink())))
    elif program.name.startswith("python") and prefix != prefix.parent and any(prefix.glob("lib/python*/os.py")):
        yield prefix


def _drop_nested_paths(paths: Iterable[Path], shown: Sequence[Path]) -> list[Path]:
    """Return the paths that are not nested inside each other or inside a path in `shown`."""
    found: list[Path] = []
    for path in sorted(paths):
        if not any(path.is_relative_to(other) for other in (*shown, *found)):
            found.append(path)
    return found


def _check_sandbox_starts(command: Sequence[str], what: str, fix: str) -> None:
    try:
        done = subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, timeout=PROBE_TIMEOUT_S, check=False
        )
    except subprocess.TimeoutExpired:
        raise StartRefused(f"{what} cannot be started: timed out after {PROBE_TIMEOUT_S:.0f} s", fix) from None
    if done.returncode:
        raise StartRefused(f"{what} cannot be started: {done.stderr.decode(errors='replace').strip()}", fix)
