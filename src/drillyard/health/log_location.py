"""Says where a member's log is, for when it cannot be read over the network."""

from __future__ import annotations

import re

from drillyard.model.member import DeployedMember

_TIUP_PROGRAM_DIRECTORY = re.compile(r"(/[\w./-]*/(pd|tikv)-\d+)/bin")


def locate_log(member: DeployedMember) -> str:
    """Return a phrase that starts with "on its host". Only TiUP's default layout gives away the file's path."""
    host = member.address.rpartition(":")[0]
    tiup = _TIUP_PROGRAM_DIRECTORY.fullmatch(member.deploy_path)
    path = f"probably {tiup[1]}/log/{tiup[2]}.log" if tiup else "its --log-file, or else its console output"
    return f"on its host {host} ({path})" if host else "on its host"
