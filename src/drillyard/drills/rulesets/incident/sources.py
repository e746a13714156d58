"""Drill files of format 2, which describe one incident or combine two."""

from __future__ import annotations

from typing import Any

from msgspec import Struct

from drillyard.drills.rulesets.contract.sources import BuildRequest, FileFormat
from drillyard.drills.rulesets.incident import builder, combining
from drillyard.drills.spec.drill import Drill
from drillyard.drills.spec.fields import FORMAT, CombinationFile, DrillFile
from drillyard.drills.spec.validation import check_file
from drillyard.inputs.tables import Problems


class IncidentFormat(FileFormat):
    number = FORMAT

    def check(self, tree: dict[str, Any], seed: int, problems: Problems) -> type[Struct]:
        schema = CombinationFile if "combines" in tree else DrillFile
        check_file(tree, schema, seed, problems)
        return schema

    def build(self, file: DrillFile | CombinationFile, request: BuildRequest) -> Drill:
        if isinstance(file, DrillFile):
            return builder.build_drill(request.name, file, request.tree, request.seed, request.unsupported)
        drills = request.load_combinable(file.combines)
        return combining.build_drill(request.name, file, request.tree, drills, request.seed, request.unsupported)


SOURCES = (IncidentFormat(),)
