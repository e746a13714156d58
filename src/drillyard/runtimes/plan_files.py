"""Helpers for reading and writing plan files, shared by all runtimes.

Plan files are readable only by their owner. A corrupt plan is reported with its path and is never repaired by
guessing.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

from drillyard.errors import PlanDiffers, PlanUnreadable
from drillyard.inputs.documents import parse_json
from drillyard.inputs.files import UnreadableInput, read_text
from drillyard.inputs.limits import MAX_RECORDING_BYTES, BadInput, short_repr
from drillyard.model.deployment import format_name_option, removal_command
from drillyard.model.resize import resize_target
from drillyard.model.topology import Member, Profile, Purpose, Role, Topology, TopologyError, flatten
from drillyard.system import environment

T = TypeVar("T")


def write_private(path: Path, text: str) -> None:
    """Atomically replace a file, making it readable only by its owner."""
    draft = path.with_name(f".{path.name}.new")
    with os.fdopen(os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "w") as file:
        file.write(text)
        file.flush()
        environment.current().fsync(file.fileno())
    draft.replace(path)


def read_plan(path: Path, known_format: int, parse: Callable[[dict[str, Any]], T]) -> T | None:
    """Read and parse a plan file, or return None if it does not exist. Raises PlanUnreadable if it is invalid."""
    try:
        content = parse_json(read_text(path, MAX_RECORDING_BYTES), "it", endless=True)
        if content["format"] != known_format:
            raise PlanUnreadable(
                f"{path} has format {short_repr(content['format'])}, but this version reads format {known_format}",
                "use the version that wrote it, or remove the cluster and its data",
            )
        return parse(content)
    except UnreadableInput as error:
        if isinstance(error.__cause__, FileNotFoundError):
            return None
        raise (error.__cause__ or error) from None  # an I/O error does not mean that the plan is corrupt
    except (ValueError, OverflowError, KeyError, TypeError, AttributeError, TopologyError) as error:
        fix = f"restore the file, or remove the cluster and its data ({removal_command(path.parent.name)})"
        why = error.problem if isinstance(error, BadInput) else f"{type(error).__name__}: {error}"
        raise PlanUnreadable(f"{path} is damaged ({why:.300})", fix) from error


def already_running_error(name: str, before: Topology, asked: Topology | None) -> PlanDiffers:
    """Build the error for an attempt to reconfigure a running cluster.

    The error suggests `drillyard scale` if that command can make the requested change.
    """
    size = resize_target(before, asked) if asked is not None else None
    fix = (
        f"run `drillyard scale{size.as_cli_options} --name {name}`"
        if size
        else "take it down first, or use another name"
    )
    return PlanDiffers(f"cluster {name!r} is already running with a different configuration", fix)


def different_members_error(name: str, before: Topology, asked: Topology) -> PlanDiffers:
    """Build the error for an attempt to start an existing cluster with different members.

    The error suggests `drillyard scale` if that command can make the requested change.
    """
    size, option = resize_target(before, asked), format_name_option(name)
    fix = f"use another name, or remove the cluster and its data first ({removal_command(name)})"
    if size is not None:
        fix = f"run `drillyard up{option}`, then `drillyard scale{size.as_cli_options}{option}`"
    return PlanDiffers(f"cluster {name!r} already exists with different members", fix)


def encode_topology(topology: Topology) -> dict[str, Any]:
    """Serialise a topology for a plan file."""
    members = [
        {
            "name": member.name,
            "role": member.role.value,
            "host": member.host,
            "ports": {purpose.value: port for purpose, port in member.ports.items()},
            "flags": list(member.flags),
            "config": dict(member.config),
            **({"membership": member.membership} if member.membership else {}),
        }
        for member in topology.members
    ]
    return {"profile": topology.profile.value, "members": members}


def decode_topology(content: dict[str, Any]) -> Topology:
    members = []
    for one in content["members"]:
        ports = {Purpose(purpose): int(port) for purpose, port in one["ports"].items()}
        name, host, flags = str(one["name"]), str(one["host"]), tuple(str(flag) for flag in one["flags"])
        membership = str(one.get("membership", ""))
        members.append(
            Member(name, Role(one["role"]), host, ports, flags, flatten(one["config"]), membership=membership)
        )
    return Topology(tuple(members), Profile(content["profile"]))
