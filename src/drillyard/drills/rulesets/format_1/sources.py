"""Drill files of format 1, which are validated with the checks of format 2 wherever the two agree."""

from __future__ import annotations

from collections.abc import Sequence
from functools import cached_property
from typing import Any

from msgspec import Struct

from drillyard.drills.rulesets.contract.sources import BuildRequest, FileFormat
from drillyard.drills.rulesets.format_1 import files
from drillyard.drills.spec import validation
from drillyard.drills.spec.drill import Drill
from drillyard.drills.spec.scope import FileScope
from drillyard.inputs.documents import KeyPath
from drillyard.inputs.tables import Problems, Table


class _RoleScope(FileScope):
    """A file in which members are named by their roles, instead of by placeholders."""

    cluster_table = "cluster"

    @cached_property
    def _chosen(self) -> files.RoleCache | None:
        return files.RoleCache(self.roles) if self.roles else None

    def expand(self, path: KeyPath, text: str) -> Sequence[str]:
        with self.problems.catching(path):
            return self._chosen.members(text) if self._chosen else ()
        return ()


def _check_step_role(step: Table, scope: FileScope) -> None:
    """A step's other arguments are not checked, to keep old files valid."""
    for path, text in step.items("member"):
        scope.expand(path, text)


_CHECKS: validation.ChecksByTable = {
    files.OldClusterTable: (validation.check_stores,),
    files.OldLoadTable: (validation.check_load,),
    files.OldTrueCauseTable: (validation.check_truth,),
    files.OldFaultTable: (validation.check_fault,),
    files.OldStepTable: (validation.check_action, _check_step_role),
}


class FirstFormat(FileFormat):
    number = 1

    def check(self, tree: dict[str, Any], seed: int, problems: Problems) -> type[Struct]:
        validation.check_file(tree, files.OldDrillFile, seed, problems, _CHECKS, _RoleScope)
        return files.OldDrillFile

    def build(self, file: files.OldDrillFile, request: BuildRequest) -> Drill:
        return files.build_drill(request.name, file, request.tree, request.seed)


SOURCES = (FirstFormat(),)
