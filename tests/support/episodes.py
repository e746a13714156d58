"""Plays episodes of `store-lost`, and finds what an episode has left behind."""

import tempfile
from pathlib import Path

import psutil

from drillyard.system import memory_files, scratch_directory


def wait_for_alert(env):
    while not (step := env.step("pages", {"wait_s": 20})).value:
        pass
    return step.value[0]


def repair_calls(member):
    return [
        ("diagnose", {"cause": "killed", "members": [member]}),
        ("start", {"member": member}),
        ("wait", {"seconds": 10}),
        ("done", {}),
    ]


def episode_processes(trainer=None):
    """Return the descendants of a trainer's fork servers."""
    found = []
    for child in psutil.Process(trainer).children():
        try:
            found += child.children(recursive=True) if "drillyard.campaigns.fork_server" in child.cmdline() else []
        except psutil.NoSuchProcess:
            continue
    return found


def directories_of(processes):
    """Return the scratch directories in which the processes have files open."""
    parents = (memory_files.SHARED_MEMORY.resolve(), Path(tempfile.gettempdir()).resolve())
    paths = (Path(file.path) for process in processes for file in process.open_files())
    return {
        one
        for path in paths
        for one in path.parents
        if one.parent in parents and one.name.startswith(scratch_directory.PREFIX)
    }


def are_gone(processes, directories):
    def is_alive(process):
        try:
            return process.status() != psutil.STATUS_ZOMBIE
        except psutil.NoSuchProcess:
            return False

    return not any(map(is_alive, processes)) and not any(path.exists() for path in directories)
