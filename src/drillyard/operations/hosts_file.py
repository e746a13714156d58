"""The names of members in a hosts file, such as /etc/hosts: one marked block, whichever deployment it is of.

Rules: the members of all deployments have the same names, and the first line with a name wins. So a block takes the
place of every earlier one. The deployment remembers its files, and `down` removes the block, because the addresses are
free for others then; so does the next start, for a machine that went down without `down`. The file is written in place,
because it can be a mount. Nothing outside the marks is changed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from pathlib import Path

from drillyard.access import ClusterAccess
from drillyard.errors import Misuse, NotSupported, RuntimeRefusal, WrongState
from drillyard.model.deployment import name_option
from drillyard.operations import status
from drillyard.system import locks

BEGIN, END = "# drillyard: begin of the members in", "# drillyard: end"
REMEMBERED = "hosts-files"  # in the deployment's directory: the paths, one a line


def block_of(directory: Path, hosts: Mapping[str, str]) -> str:
    """The marked lines for the members of the deployment in this directory."""
    lines = [f"{address} {name}" for name, address in hosts.items()]
    return "\n".join([f"{BEGIN} {directory}", *lines, END, ""])


def without_blocks(text: str, directory: Path | None = None) -> str:
    """The text without the marked blocks, or without those of the deployment in this directory alone."""
    kept: list[str] = []
    is_inside = False
    for line in text.splitlines(keepends=True):
        mark = line.rstrip("\r\n")
        if mark.startswith(BEGIN):
            if is_inside:
                break
            is_inside = directory is None or mark == f"{BEGIN} {directory}"
        if not is_inside:
            kept.append(line)
        elif mark == END:
            is_inside = False
    if is_inside:
        raise Misuse(f"a line {BEGIN!r} has no line {END!r} behind it", "remove the lines of this block by hand")
    return "".join(kept)


async def write(cluster: ClusterAccess, path: Path) -> None:
    """Write the names of the deployment's members into the file, in place of those of any deployment. Names that this
    machine could not use are refused."""
    name, connection = cluster.name, await status.connection(cluster)
    standing, network = connection.standing, connection.standing.network
    if not standing.is_up:
        raise WrongState(f"deployment {name!r} is down", f"`drillyard up{name_option(name)}`")
    if network is None:
        raise NotSupported(f"the members of {name!r} listen on this machine itself", "connect to them by address")
    if not connection.is_reachable and not network.is_forwarded:
        raise NotSupported("this machine does not reach the containers' addresses", "run the client in a container")
    await asyncio.to_thread(_write, path, standing.directory, network.hosts)


def _write(path: Path, directory: Path, hosts: Mapping[str, str]) -> None:
    with (directory / REMEMBERED).open("a") as remembered:  # first, so that no block is forgotten
        remembered.write(f"{path.absolute()}\n")
    _change(path, block_of(directory, hosts))


def remove(path: Path) -> None:
    """Remove the names of members from the file, of whichever deployment."""
    _change(path, "")


def forget(directory: Path) -> tuple[str, ...]:
    """Remove the names of the deployment in this directory from where they were written to. What is left, in words."""
    remembered = directory / REMEMBERED
    if not remembered.exists():
        return ()
    left = []
    for path in dict.fromkeys(remembered.read_text().splitlines()):
        try:
            _change(Path(path), "", directory)
        except RuntimeRefusal as refused:
            left.append(
                f"names of members in {path} ({refused.problem}; see `drillyard connect --remove-hosts {path}`)"
            )
    if not left:
        remembered.unlink()
    return tuple(left)


def _change(path: Path, block: str, directory: Path | None = None) -> None:
    if not block and not path.exists():
        return
    try:
        with path.open(encoding="utf-8", errors="surrogateescape", newline="") as file:
            if _changed(before := file.read(), block, directory) == before:
                return  # this needs no right to write
        with locks.holding(path), path.open("r+", encoding="utf-8", errors="surrogateescape", newline="") as file:
            text = _changed(file.read(), block, directory)
            file.seek(0)
            file.write(text)
            file.truncate()
    except OSError as error:
        fix = 'name a file that you may change, or put `sudo env HOME="$HOME"` before the command'
        raise RuntimeRefusal(f"{path} cannot be changed: {error.strerror}", fix) from error


def _changed(text: str, block: str, directory: Path | None) -> str:
    rest = without_blocks(text, directory)
    return f"{rest}\n{block}" if block and rest and not rest.endswith("\n") else f"{rest}{block}"
