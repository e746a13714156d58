"""Faults that restart a store with an empty data directory or a corrupt file: `wipe`, `wrong-data-dir`, `corrupt`.

Each fault kills the store and starts it again. A store with an empty data directory tries to register with PD as a new
store. The old store is still registered at the same address, so PD rejects the new store, which then exits.

The old data is never deleted while PD would still accept the old store. Once the old store has been removed from PD,
undoing the fault leaves the member's directories alone, because the new store may already hold replicas.
"""

from __future__ import annotations

import asyncio
import itertools
import os
import shutil
from pathlib import Path

from drillyard.access import ClusterAccess
from drillyard.faults.fault import Fault, FaultKind, FaultRefused, Undo
from drillyard.faults.processes import is_deliberately_stopped, kill_and_wait
from drillyard.health.causes.exit_diagnosis import LOG_TAIL_LINES, diagnose_exit
from drillyard.health.exits import ExitedMember
from drillyard.model.deployment import Operation
from drillyard.model.member import Ability, DeployedMember
from drillyard.model.topology import Role
from drillyard.runtimes.home import hidden_data_dir

CORRUPTION_OFFSET, DAMAGED_BYTES = -56, 16  # just before the SST footer, in a range that a checksum covers
PANIC_MARK = "panic_mark_file"  # real TiKV writes this file on corruption, and will not start while it exists
EXIT_TIMEOUT_S = 60.0  # real TiKV retries its registration with PD several times before it exits
MAX_STARTS = 5


async def _plan_undo(cluster: ClusterAccess, fault: Fault) -> dict[str, object]:
    member = cluster.member(fault.target)
    if member.role is not Role.TIKV:
        raise FaultRefused(
            f"{member.name} is a PD member", f"{fault.kind} only applies to stores, so choose a TiKV member"
        )
    if not member.running or member.paused:
        raise FaultRefused(f"{member.name} is down or paused", "see `drillyard status`")
    return {
        "member": member.name,
        "run": cluster.process_control.current_run(member),
        "starts": member.starts,
        "cluster_id": cluster.cluster_id,
        "store_id": (await cluster.store_of(member.name)).store_id,
        "directory": member.data_dir.name,
    }


def _target_member(cluster: ClusterAccess, undo: Undo) -> DeployedMember:
    return cluster.member(undo["member"])


def _data_dir_path(cluster: ClusterAccess, undo: Undo, which: str = "directory") -> Path:
    return _target_member(cluster, undo).data_dir.with_name(undo[which])


async def _start_member(cluster: ClusterAccess, undo: Undo) -> None:
    await cluster.runtime.operate_member(cluster.name, undo["member"], Operation.START)
    await cluster.refresh()


async def _kill_and_check_needs_start(cluster: ClusterAccess, undo: Undo) -> bool:
    """Kill the member's original process, and return True if the member still has to be started.

    Return False if an earlier fault guard process has already restarted the member.
    """
    await kill_and_wait(cluster, undo["run"])
    return bool(_target_member(cluster, undo).starts == undo["starts"])


async def _has_exited_silently(cluster: ClusterAccess, member: DeployedMember) -> bool:
    if member.exit is None or member.exit.asked:
        return False
    tails = await cluster.runtime.log_tails(cluster.name, member.name, LOG_TAIL_LINES, member.exit.at)
    return diagnose_exit(ExitedMember(member, tuple(line for tail in tails for line in tail.lines))) is None


async def _measure_effect(cluster: ClusterAccess, fault: Fault, undo: Undo) -> str:
    """Describe the store's exit, once its log gives the reason.

    A real TiKV does not flush its log on a fatal error, so the error is sometimes lost. The store is then started
    again, as a service manager would do, because an operator would otherwise have no evidence.
    """
    member = _target_member(cluster, undo)
    if member.running or member.exit is None or member.starts == undo["starts"]:
        return ""
    if member.starts < undo["starts"] + MAX_STARTS and await _has_exited_silently(cluster, member):
        await _start_member(cluster, undo)
        return ""
    how = "a corrupt file" if fault.kind == "corrupt" else "an empty data directory"
    return f"{member.name} started with {how} and exited: {member.exit.text}"


async def _is_replaced(cluster: ClusterAccess, fault: Fault, undo: Undo) -> bool:
    """True if the member is running under a new store ID."""
    return (
        _target_member(cluster, undo).running and (await cluster.store_of(undo["member"])).store_id != undo["store_id"]
    )


def _is_other_cluster(cluster: ClusterAccess, undo: Undo) -> bool:
    return bool(cluster.cluster_id != undo["cluster_id"])


async def _restore_data_dir(cluster: ClusterAccess, undo: Undo, aside: Path | None, empty: Path) -> None:
    """Restore the member's original data directory, unless the member's old store has been removed from PD.

    The path `empty` is the substitute directory, which is deleted. The path `aside` holds the original data, or is
    None if the data was not moved.
    """
    resizing = cluster.runtime.resizer(cluster.name)
    with resizing.exclusive():  # must not run concurrently with the `replace` action
        if await cluster.pd.is_retired(undo["store_id"]):
            return
        if (member := _target_member(cluster, undo)).running:
            await kill_and_wait(cluster, cluster.process_control.current_run(member))
        await asyncio.to_thread(shutil.rmtree, empty, ignore_errors=True)
        await resizing.set_data_dir(undo["member"], undo["directory"])
        if aside is not None:
            await asyncio.to_thread(aside.rename, _data_dir_path(cluster, undo))


async def _restart_if_down(cluster: ClusterAccess, undo: Undo) -> None:
    await cluster.refresh()
    if not await _is_undone(cluster, undo):
        await _start_member(cluster, undo)


async def _is_undone(cluster: ClusterAccess, undo: Undo) -> bool:
    """True if the member does not need to be started. The member's data is assumed to be restored already."""
    member = _target_member(cluster, undo)
    return _is_other_cluster(cluster, undo) or member.running or is_deliberately_stopped(cluster, member)


# ---- wipe ----


def _backup_dir(cluster: ClusterAccess, undo: Undo) -> Path:
    return hidden_data_dir(cluster.deployment.directory) / str(undo["store_id"])


async def _inject_wipe(cluster: ClusterAccess, fault: Fault, undo: Undo) -> None:
    if await _kill_and_check_needs_start(cluster, undo):
        data, aside = _data_dir_path(cluster, undo), _backup_dir(cluster, undo)
        if not aside.exists():
            aside.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            data.rename(aside)
        data.mkdir(mode=0o700, exist_ok=True)
        await _start_member(cluster, undo)


async def _undo_wipe(cluster: ClusterAccess, undo: Undo) -> None:
    aside = _backup_dir(cluster, undo)
    if not _is_other_cluster(cluster, undo) and aside.exists():
        await _restore_data_dir(cluster, undo, aside, _data_dir_path(cluster, undo))
        # If the old store was removed from PD, its data was not restored, so the backup still exists.
        await asyncio.to_thread(shutil.rmtree, aside, ignore_errors=True)
    await _restart_if_down(cluster, undo)


# ---- wrong-data-dir ----


async def _plan_wrong_data_dir(cluster: ClusterAccess, fault: Fault) -> Undo:
    undo, member = await _plan_undo(cluster, fault), cluster.member(fault.target)
    names = (f"{member.name}.{number}" for number in itertools.count(2))
    return undo | {"other": next(name for name in names if not member.data_dir.with_name(name).exists())}


async def _inject_wrong_data_dir(cluster: ClusterAccess, fault: Fault, undo: Undo) -> None:
    if await _kill_and_check_needs_start(cluster, undo):
        await cluster.runtime.resizer(cluster.name).set_data_dir(undo["member"], undo["other"])
        _data_dir_path(cluster, undo, "other").mkdir(mode=0o700, exist_ok=True)
        await _start_member(cluster, undo)


def _has_original_data_dir(cluster: ClusterAccess, undo: Undo) -> bool:
    return _target_member(cluster, undo).data_dir == _data_dir_path(cluster, undo)


async def _is_repaired(cluster: ClusterAccess, fault: Fault, undo: Undo) -> bool:
    return (_target_member(cluster, undo).running and _has_original_data_dir(cluster, undo)) or await _is_replaced(
        cluster, fault, undo
    )


async def _undo_wrong_data_dir(cluster: ClusterAccess, undo: Undo) -> None:
    if not _is_other_cluster(cluster, undo) and not _has_original_data_dir(cluster, undo):
        await _restore_data_dir(cluster, undo, None, _data_dir_path(cluster, undo, "other"))
    await _restart_if_down(cluster, undo)


# ---- corrupt ----


def _corrupt_largest_file(data: Path, aside: Path) -> None:
    """Corrupt the end of the largest SST file, or of the MANIFEST if there are no SST files.

    RocksDB verifies both kinds of file at start-up. An intact copy is saved in the directory `aside`, under the same
    relative path.
    """
    files = sorted(data.rglob("*.sst")) or sorted(data.rglob("MANIFEST-*"))
    path = max(files, key=lambda one: one.stat().st_size)
    copy = aside / path.relative_to(data)
    copy.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    shutil.copyfile(path, copy)
    with path.open("r+b") as file:
        file.seek(CORRUPTION_OFFSET - DAMAGED_BYTES, os.SEEK_END)
        damaged = bytes(byte ^ 0xFF for byte in file.read(DAMAGED_BYTES))
        file.seek(CORRUPTION_OFFSET - DAMAGED_BYTES, os.SEEK_END)
        file.write(damaged)


async def _inject_corruption(cluster: ClusterAccess, fault: Fault, undo: Undo) -> None:
    if await _kill_and_check_needs_start(cluster, undo):
        if not _backup_dir(cluster, undo).exists():
            await asyncio.to_thread(_corrupt_largest_file, _data_dir_path(cluster, undo), _backup_dir(cluster, undo))
        await _start_member(cluster, undo)


async def _undo_corruption(cluster: ClusterAccess, undo: Undo) -> None:
    aside = _backup_dir(cluster, undo)
    if not _is_other_cluster(cluster, undo) and aside.exists():
        with cluster.runtime.resizer(cluster.name).exclusive():  # must not run concurrently with the `replace` action
            if not await cluster.pd.is_retired(undo["store_id"]):
                if (member := _target_member(cluster, undo)).running:
                    await kill_and_wait(cluster, cluster.process_control.current_run(member))
                await asyncio.to_thread(shutil.copytree, aside, _data_dir_path(cluster, undo), dirs_exist_ok=True)
                for mark in _data_dir_path(cluster, undo).glob(PANIC_MARK):
                    mark.unlink()
        await asyncio.to_thread(shutil.rmtree, aside, ignore_errors=True)
    await _restart_if_down(cluster, undo)


def _affected_resources(cluster: ClusterAccess, fault: Fault) -> tuple[str, ...]:
    return f"the process of {fault.target}", f"the disk of {fault.target}"


KINDS = (
    FaultKind(
        name="wipe",
        about="Restart a store with an empty data directory, simulating a lost disk.",
        target="a TiKV member",
        seen='The store exits on every start with "duplicated store address". All of its old files are missing.',
        undone_by="The data is restored and the store is started. The fault also ends if you run the `replace` "
        "action, or delete the old store in PD and then start the member. In both cases the old data is "
        "deleted.",
        plan=_plan_undo,
        inject=_inject_wipe,
        effect=_measure_effect,
        undo=_undo_wipe,
        is_undone=_is_undone,
        resources=_affected_resources,
        hold=_is_replaced,
        hold_every_s=0.5,
        unavailable=lambda cluster, fault: (fault.target,),
        effect_within_s=EXIT_TIMEOUT_S,
        is_in_data=True,
        is_undone_by_start=True,
        needs=frozenset({Ability.DATA_DIR}),
    ),
    FaultKind(
        name="wrong-data-dir",
        about="Restart a store with its data path pointing to a different, empty directory.",
        target="a TiKV member",
        seen='The store exits on every start with "duplicated store address". Its original data directory is intact.',
        undone_by="The original path is restored and the store is started. The `set-data-dir` and `start` actions "
        "have the same effect. The `replace` action also ends the fault, but the member then keeps the new "
        "path.",
        plan=_plan_wrong_data_dir,
        inject=_inject_wrong_data_dir,
        effect=_measure_effect,
        undo=_undo_wrong_data_dir,
        is_undone=_is_undone,
        resources=_affected_resources,
        hold=_is_repaired,
        hold_every_s=0.5,
        unavailable=lambda cluster, fault: (fault.target,),
        effect_within_s=EXIT_TIMEOUT_S,
        is_in_data=True,
        is_undone_by_start=True,
        needs=frozenset({Ability.DATA_DIR}),
    ),
    FaultKind(
        name="corrupt",
        about="Corrupt one of a store's data files and restart the store.",
        target="a TiKV member",
        seen="The store exits on every start and logs a checksum mismatch with the name of the file.",
        undone_by="The intact file is restored and the store is started. The `replace` action also ends the fault.",
        plan=_plan_undo,
        inject=_inject_corruption,
        effect=_measure_effect,
        undo=_undo_corruption,
        is_undone=_is_undone,
        resources=_affected_resources,
        hold=_is_replaced,
        hold_every_s=0.5,
        unavailable=lambda cluster, fault: (fault.target,),
        effect_within_s=EXIT_TIMEOUT_S,
        is_in_data=True,
        is_undone_by_start=True,
        needs=frozenset({Ability.DATA_DIR}),
    ),
)
