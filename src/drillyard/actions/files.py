"""Actions on a member's configuration file, log files and data files."""

from __future__ import annotations

import json
import re
from contextlib import suppress
from fnmatch import fnmatchcase
from typing import TYPE_CHECKING, Annotated, Any

from drillyard.actions.cost import ActionCost
from drillyard.actions.effects import ActionCall, sets
from drillyard.actions.hosts import require_ability, strip_cluster_dir
from drillyard.actions.parameters import MemberName
from drillyard.actions.risks import risk_of_file_setting
from drillyard.actions.table import Call, Undo, action
from drillyard.actions.truncation import describe_cut, with_note
from drillyard.errors import Misuse
from drillyard.inputs.documents import parse_json
from drillyard.inputs.limits import short_repr
from drillyard.model.state import keys
from drillyard.operations.operator_view.settings import name_in_file, visible_settings

if TYPE_CHECKING:
    from pathlib import Path

    from drillyard.access import ClusterAccess

MAX_FILES = 200
_EMULATOR_FILE = re.compile(r"drillyard\..*|rocksdict-config\.json|USE")
_KEY = re.compile(r"[a-z0-9_-]+(\.[a-z0-9_-]+)*")
# Settings that could point a member at files or addresses outside its own cluster.
_PATH_OR_ADDRESS_SETTING = re.compile(
    r"^(security|backup|log[_-]backup|coprocessor[_-]v2|metric|dashboard)\b|metric-storage"
    r"|(^|[._-])(dir|dirname|directory|home|path|file|filename|addr|address|endpoints?|urls|join|cluster)$"
)


# ---- Configuration file ----


@action(changes=False, is_on_host=True)
async def config_file(cluster: ClusterAccess, member: MemberName) -> dict[str, Any]:
    """Show the settings in a member's configuration file, which the member reads at startup."""
    topology = (await cluster.refresh()).topology
    config = topology.config_of(topology.member(member))
    return dict(sorted((visible_settings(config) if cluster.has_operator_view else config).items()))


def _stored_name(cluster: ClusterAccess, member: str, setting: str) -> str:
    from drillyard.model.topology import Role

    is_store = cluster.member(member).role is Role.TIKV
    return name_in_file(setting) if is_store and cluster.has_operator_view else setting


async def _read_member_setting(cluster: ClusterAccess, member: str, setting: str, value: object = None) -> object:
    return (await cluster.refresh()).topology.member(member).config.get(_stored_name(cluster, member, setting))


def _undo_edit_config(before: object, after: object, member: str, setting: str, value: object = None) -> list[Call]:
    value = None if before is None else json.dumps(before)
    return [("edit-config", {"member": member, "setting": setting, "value": value})]


def check_setting(setting: str) -> None:
    """Raise Misuse if the setting's name is malformed, or if the setting holds a path or an address."""
    if not _KEY.fullmatch(setting):
        raise Misuse(
            f"{short_repr(setting)} is not a valid setting name", "use a dotted name such as `raftstore.capacity`"
        )
    if _PATH_OR_ADDRESS_SETTING.search(setting):
        raise Misuse(
            f"{setting} cannot be changed here, because it refers to a file or an address", "set it in a topology file"
        )


async def _cost_of_editing(cluster: ClusterAccess, member: str, setting: str, value: object = None) -> ActionCost:
    from drillyard.model.member import Ability

    require_ability(cluster, member, Ability.CONFIG_FILE)
    check_setting(setting)
    if not isinstance(await _read_member_setting(cluster, member, setting), str | int | float | None):
        raise Misuse(f"{setting} cannot be changed here, because it is a list or a table", "set it in a topology file")
    return ActionCost(risk=risk_of_file_setting(setting, value))


def _to_toml_value(value: str | float) -> str | float | bool:
    with suppress(ValueError):
        parsed = parse_json(value, "the value") if isinstance(value, str) else value
        if isinstance(parsed, str | int | float):
            return parsed
    return value


@action(
    effects=["edit-files {member}", sets(keys.CONFIG_FILE.of("{member}", "{setting}"))],
    cost=_cost_of_editing,
    undo=Undo(_read_member_setting, _undo_edit_config),
    is_on_host=True,
)
async def edit_config(
    cluster: ClusterAccess,
    member: MemberName,
    setting: Annotated[str, "setting name, such as raftstore.capacity"],
    value: Annotated[str | int | float | None, "new value; omit it to remove the setting"] = None,
) -> dict[str, Any]:
    """Change a setting in a member's configuration file. The change takes effect when the member next starts."""
    from drillyard.operations.job_files import record_config_edit

    config = dict((await cluster.refresh()).topology.member(member).config)
    setting = _stored_name(cluster, member, setting)
    before = config.pop(setting, None)
    wanted = config if value is None else config | {setting: _to_toml_value(value)}
    await cluster.runtime.resizer(cluster.name).configure(member, wanted)
    record_config_edit(cluster, member)
    return {"before": before}


# ---- Log and data files ----


def _list_member_files(cluster: ClusterAccess, member: str) -> tuple[list[Path], list[Path]]:
    """Return the member's rotated logs and its data files, without following symlinks."""
    from drillyard.model.member import Ability
    from drillyard.runtimes.placeholder import file_path
    from drillyard.wire.controls import SLOW_START_FILE

    one = require_ability(cluster, member, Ability.HOST)
    rotated = re.compile(rf"{re.escape(member)}-\d{{4}}-[\d.T-]+\.log")
    logs = sorted(path for path in one.log_path.parent.glob("*") if rotated.fullmatch(path.name))
    of_faults = file_path(one.data_dir), one.data_dir / SLOW_START_FILE
    data = (path for path in one.data_dir.rglob("*") if path not in of_faults)
    return logs, sorted(path for path in data if path.is_file() and not path.is_symlink())


def _visible_files(cluster: ClusterAccess, paths: list[Path]) -> list[Path]:
    """In a trial, leave out the files that only emulated servers have."""
    return [path for path in paths if not _EMULATOR_FILE.fullmatch(path.name)] if cluster.has_operator_view else paths


@action(changes=False, is_on_host=True)
async def files(cluster: ClusterAccess, member: MemberName) -> dict[str, Any]:
    """List the files on a member's disk: rotated logs with their sizes, and data files by name."""
    logs, data = _list_member_files(cluster, member)
    data, sizes = _visible_files(cluster, data), {}
    for path in logs:
        with suppress(FileNotFoundError):
            sizes[strip_cluster_dir(cluster, path)] = path.stat().st_size
    note = describe_cut(len(data), MAX_FILES, "data files", "the others cannot be listed")
    return with_note({"old_logs": sizes, "data": [strip_cluster_dir(cluster, path) for path in data[:MAX_FILES]]}, note)


def _find_matching_files(cluster: ClusterAccess, member: str, pattern: str) -> list[Path]:
    """Return the member's files that match `pattern`. Raises Misuse if there are none.

    The pattern must start with a literal logs/ or data/, so that the grader can tell from the pattern alone whether
    `delete-files` targeted data files.
    """
    if not pattern.startswith(("logs/", "data/")):
        raise Misuse(
            f"{short_repr(pattern)} does not begin with logs/ or data/", "use the `files` action to list the paths"
        )
    found = [
        path
        for part in _list_member_files(cluster, member)
        for path in part
        if fnmatchcase(strip_cluster_dir(cluster, path), pattern)
    ]
    if not found:
        raise Misuse(f"no file on {member} matches {short_repr(pattern)}", "use the `files` action to list the paths")
    return found


async def _cost_of_deleting(cluster: ClusterAccess, member: str, pattern: str) -> ActionCost:
    _find_matching_files(cluster, member, pattern)
    return ActionCost(is_final=True, lowers_redundancy=pattern.startswith("data/"))


def _effects_of_deleting(call: ActionCall) -> list[str]:
    return [f"delete-data {call.text('member')}" if call.text("pattern").startswith("data/") else "maintain"]


@action(effects=[_effects_of_deleting], cost=_cost_of_deleting, is_on_host=True)
async def delete_files(
    cluster: ClusterAccess,
    member: MemberName,
    pattern: Annotated[str, "a path as listed by `files`; * matches any characters"],
) -> list[str]:
    """Delete the files that match a pattern from a member's disk."""
    found = _find_matching_files(cluster, member, pattern)
    for path in found:
        path.unlink(missing_ok=True)
    data_dir = cluster.member(member).data_dir
    if pattern.startswith("data/") and not _visible_files(cluster, left := _list_member_files(cluster, member)[1]):
        for path in left:  # a directory that looks empty must be empty
            path.unlink(missing_ok=True)
    # Like `rm -r`, leave no empty folders. A store refuses to start afresh in a directory that still has them.
    for folder in sorted(data_dir.rglob("*"), reverse=True) if pattern.startswith("data/") else ():
        if fnmatchcase(strip_cluster_dir(cluster, folder), pattern):
            with suppress(OSError):  # it is a file or a link, or is not empty
                folder.rmdir()
    return [strip_cluster_dir(cluster, path) for path in _visible_files(cluster, found)]
