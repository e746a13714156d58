"""The members and targets that a drill file defines, against which its references are validated."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any

from drillyard.drills.spec import fields
from drillyard.drills.spec.roles import ROLE_EXAMPLES, RoleResolver
from drillyard.drills.spec.targets import Targets
from drillyard.inputs.documents import KeyPath
from drillyard.inputs.limits import short_repr
from drillyard.inputs.tables import Problems, Table
from drillyard.model.topology import Topology

_MEMBER = re.compile(r"(pd|tikv)\d+")
_ADDS_MEMBERS = ("scale", "add-stores", "replace")


class FileScope:
    """Resolves references in a file that may have errors.

    A wrong reference is added to `problems`. A reference to something that is itself invalid is not reported again.
    Both resolve to nothing.
    """

    cluster_table = "setup"  # the table that has the numbers of members

    def __init__(self, tables: Sequence[Table], seed: int, problems: Problems) -> None:
        self.root, self.problems = tables[0], problems
        topology = self._read_topology()
        self._members = [member.name for member in topology.members] if topology else []
        self.roles = RoleResolver(seed, topology) if topology else None
        self._targets = Targets({name: self._choose(path, name) for path, name in self.root.items("targets")})
        self._has_invalid_targets = self.root.values.get("targets", {}) is None
        self._may_have_more_members = self.root.kind is fields.CombinationFile or any(
            table.values.get("action") in _ADDS_MEMBERS for table in tables
        )

    def _read_topology(self) -> Topology | None:
        name = self.cluster_table
        if (values := self.root.values.get(name, {})) is None:
            return None
        table, counts = Table((name,), fields.SetupTable, values), {}
        for role in ("pd", "tikv"):
            if table[role] is not None:
                with self.problems.catching(table.at(role)):
                    Topology.of(**{role: table[role]})
                    counts[role] = table[role]
        return Topology.of(**counts) if len(counts) == 2 else None

    def _choose(self, path: KeyPath, name: str) -> tuple[str, ...]:
        role = self.root["targets"][name]
        if self.roles is None or role is None:
            return ()
        with self.problems.catching(path):
            if chosen := self.roles.reserve(role) if role in self._members else self.roles.choose(role):
                return chosen
            expected = f"a member or a role such as {ROLE_EXAMPLES}"
            self.problems.add(path, f"targets.{name} is {short_repr(role)}, but must be {expected}")
        return ()

    def expand(self, path: KeyPath, text: str) -> Sequence[str]:
        """Return the names that `text` stands for, once its placeholders are filled in."""
        with self.problems.catching(path):
            return () if self._has_invalid_targets else self._targets.expand(text)
        return ()

    def resolve(self, path: KeyPath, name: str, given: Any) -> Sequence[Any]:
        """Return the concrete values to check for an option or argument. For a range, these are its two ends."""
        if self.root.kind is not fields.DrillFile:
            return (given,)
        if not self._has_invalid_targets:
            with self.problems.catching(path):
                picks = (min, max) if isinstance(given, list) else (min,)
                return [self._targets.resolve_value(name, given, pick) for pick in picks]
        return ()

    def check_members(self, table: Table, name: str, role: str = "", *, is_single: bool = False) -> None:
        """Check that a field names members that the cluster starts with."""
        for path, text in table.items(name):
            members = self.expand(path, text.strip() if is_single else text)
            if is_single and len(members) > 1:
                self.problems.add(path, f"{name} must be one member, but {short_repr(text)} selects {len(members)}")
            for member in members:
                self._check_member(path, member, role)

    def check_subjects(self, table: Table, name: str) -> None:
        """Check a field that can name members as well as other things, such as jobs."""
        for path, text in table.items(name):
            for member in filter(_MEMBER.fullmatch, self.expand(path, text)):
                self._check_member(path, member, "")

    def check_step_member(self, path: KeyPath, text: str, role: str) -> None:
        """Check a step's member, which another step may have added."""
        for member in self.expand(path, text):
            if not (self._may_have_more_members and _MEMBER.fullmatch(member) and member.startswith(role)):
                self._check_member(path, member, role)

    def _check_member(self, path: KeyPath, member: str, role: str) -> None:
        known = [name for name in self._members if name.startswith(role)]
        if member in self._members and member not in known:
            self.problems.add(path, f"{member} is not a {role} member; choose from: {', '.join(known)}")
        elif self._members:
            self.problems.check_name(path, "member", member, known)
