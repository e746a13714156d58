"""Manage a marked block of member host names in a hosts file such as /etc/hosts.

All clusters use the same member names, and the resolver takes the first match, so a new block replaces every earlier
block. Lines outside the markers are never changed. The file is rewritten in place because it may be a bind mount.

Each cluster records the files that it has modified. `down` removes the block, since the addresses can then be reused.
The next start also removes it, in case the machine was shut down without `down`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from pathlib import Path

from drillyard.access import ClusterAccess
from drillyard.errors import Misuse, NotSupported, RuntimeRefusal, WrongState
from drillyard.model.deployment import format_name_option
from drillyard.operations import status
from drillyard.system import locks

BEGIN, END = "# drillyard: begin of the members in", "# drillyard: end"
MODIFIED_FILES_LIST = (
    "hosts-files"  # file in the deployment directory that lists the modified hosts files, one per line
)


def format_block(directory: Path, hosts: Mapping[str, str]) -> str:
    """Format the hosts block, including its markers, for the deployment in `directory`."""
    lines = [f"{address} {name}" for name, address in hosts.items()]
    return "\n".join([f"{BEGIN} {directory}", *lines, END, ""])


def remove_marked_blocks(text: str, directory: Path | None = None) -> str:
    """Remove the marked blocks from `text`. If `directory` is given, remove only that deployment's blocks."""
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
        raise Misuse(f"the marker {BEGIN!r} has no matching {END!r}", "remove the block by hand")
    return "".join(kept)


async def write(cluster: ClusterAccess, path: Path) -> None:
    """Write the members' host names to the file, replacing the entries of any other cluster.

    Raises NotSupported if the names would be unusable from this machine.
    """
    name, connection = cluster.name, await status.connection(cluster)
    standing, network = connection.standing, connection.standing.network
    if not standing.is_up:
        raise WrongState(f"cluster {name!r} is down", f"`drillyard up{format_name_option(name)}`")
    if network is None:
        raise NotSupported(f"the members of {name!r} run directly on this machine", "connect to them by address")
    if not connection.is_reachable and not network.is_forwarded:
        raise NotSupported("the container addresses are unreachable from this machine", "run the client in a container")
    await asyncio.to_thread(_write, path, standing.directory, network.hosts)


def _write(path: Path, directory: Path, hosts: Mapping[str, str]) -> None:
    with (directory / MODIFIED_FILES_LIST).open("a") as remembered:  # record the path first, so `down` always finds it
        remembered.write(f"{path.absolute()}\n")
    _update_file(path, format_block(directory, hosts))


def remove(path: Path) -> None:
    """Remove the entries of all clusters from a hosts file."""
    _update_file(path, "")


def remove_deployment_entries(directory: Path) -> tuple[str, ...]:
    """Remove a cluster's entries from every hosts file that they were added to. Return a message for each failure."""
    remembered = directory / MODIFIED_FILES_LIST
    if not remembered.exists():
        return ()
    left = []
    for path in dict.fromkeys(remembered.read_text().splitlines()):
        try:
            _update_file(Path(path), "", directory)
        except RuntimeRefusal as refused:
            left.append(
                f"member host names in {path} ({refused.problem}; run `drillyard connect --remove-hosts {path}`)"
            )
    if not left:
        remembered.unlink()
    return tuple(left)


def _update_file(path: Path, block: str, directory: Path | None = None) -> None:
    if not block and not path.exists():
        return
    try:
        with path.open(encoding="utf-8", errors="surrogateescape", newline="") as file:
            if _replace_block(before := file.read(), block, directory) == before:
                return  # nothing to change, so write permission is not needed
        with locks.hold_lock(path), path.open("r+", encoding="utf-8", errors="surrogateescape", newline="") as file:
            text = _replace_block(file.read(), block, directory)
            file.seek(0)
            file.write(text)
            file.truncate()
    except OSError as error:
        fix = 'choose a writable file, or prefix the command with `sudo env HOME="$HOME"`'
        raise RuntimeRefusal(f"cannot modify {path}: {error.strerror}", fix) from error


def _replace_block(text: str, block: str, directory: Path | None) -> str:
    rest = remove_marked_blocks(text, directory)
    return f"{rest}\n{block}" if block and rest and not rest.endswith("\n") else f"{rest}{block}"
