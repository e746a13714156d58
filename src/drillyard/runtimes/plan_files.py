"""What the plan files of all runtimes have in common.

Rules: files are for their owner only. A plan that cannot be read is refused with its path, never guessed at.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

from drillyard.errors import PlanDiffers, PlanUnreadable
from drillyard.inputs.documents import parse_json
from drillyard.inputs.files import Unreadable, read_text
from drillyard.inputs.limits import RECORDING_BYTES, BadInput, quoted
from drillyard.model.deployment import name_option, removal_of
from drillyard.model.resize import size_to_become
from drillyard.model.topology import Member, Profile, Purpose, Role, Topology, TopologyError, flatten

T = TypeVar("T")


def write_private(path: Path, text: str) -> None:
    """Replace the file whole, readable by its owner only; a crash leaves the old or the new one."""
    draft = path.with_name(f".{path.name}.new")
    with os.fdopen(os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "w") as file:
        file.write(text)
        file.flush()
        os.fsync(file.fileno())
    draft.replace(path)


def read_plan(path: Path, known_format: int, parse: Callable[[dict[str, Any]], T]) -> T | None:
    """The content of a plan file of any runtime; None when there is none. Raises PlanUnreadable."""
    try:
        content = parse_json(read_text(path, RECORDING_BYTES), "it", endless=True)
        if content["format"] != known_format:
            raise PlanUnreadable(
                f"{path} has format {quoted(content['format'])}, this version reads {known_format}",
                "use the version that wrote it, or remove the deployment with its data",
            )
        return parse(content)
    except Unreadable as error:
        if isinstance(error.__cause__, FileNotFoundError):
            return None
        raise (error.__cause__ or error) from None  # the home is at fault, not the plan
    except (ValueError, OverflowError, KeyError, TypeError, AttributeError, TopologyError) as error:
        fix = f"restore the file, or remove the deployment with its data ({removal_of(path.parent.name)})"
        why = error.problem if isinstance(error, BadInput) else f"{type(error).__name__}: {error}"
        raise PlanUnreadable(f"{path} is damaged ({why:.300})", fix) from error


def refusal_while_up(name: str, before: Topology, asked: Topology | None) -> PlanDiffers:
    """A deployment that runs keeps its plan; `scale` may give it the members that are asked for."""
    size = size_to_become(before, asked) if asked is not None else None
    fix = f"`drillyard scale{size.options} --name {name}`" if size else "take it down first, or use another name"
    return PlanDiffers(f"deployment {name!r} runs with another plan", fix)


def refusal_of_members(name: str, before: Topology, asked: Topology) -> PlanDiffers:
    """A deployment with data keeps its members; `scale` may change them once it runs."""
    size, option = size_to_become(before, asked), name_option(name)
    fix = f"use another name, or take it down with its data first ({removal_of(name)})"
    if size is not None:
        fix = f"`drillyard up{option}`, then `drillyard scale{size.options}{option}`"
    return PlanDiffers(f"deployment {name!r} exists with other members", fix)


def topology_out(topology: Topology) -> dict[str, Any]:
    """A topology as a plan file has it."""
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


def topology_in(content: dict[str, Any]) -> Topology:
    members = []
    for one in content["members"]:
        ports = {Purpose(purpose): int(port) for purpose, port in one["ports"].items()}
        name, host, flags = str(one["name"]), str(one["host"]), tuple(str(flag) for flag in one["flags"])
        membership = str(one.get("membership", ""))
        members.append(
            Member(name, Role(one["role"]), host, ports, flags, flatten(one["config"]), membership=membership)
        )
    return Topology(tuple(members), Profile(content["profile"]))
