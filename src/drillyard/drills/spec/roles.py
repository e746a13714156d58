"""Resolve roles such as "any tikv", "any 2 pd", "another tikv" and "the PD leader" to random members.

"The PD leader" is also picked at random, and trial setup then transfers leadership to that member. As a result, the
faulty members depend only on the seed.
"""

from __future__ import annotations

import re
from random import Random

from drillyard.inputs.limits import short_repr
from drillyard.model.topology import Role, Topology

PD_LEADER = "the pd leader"
ROLE_EXAMPLES = '"any tikv", "any 2 pd", "another tikv" or "the PD leader"'
_ROLE = re.compile(r"(any|another) (?:(\d{1,9}) )?(pd|tikv)")


class RoleResolver:
    def __init__(self, seed: int, topology: Topology) -> None:
        self._random = Random(seed)  # noqa: S311  # must be reproducible
        self._topology = topology
        self._taken: set[str] = set()
        self.pd_leader = ""

    def choose(self, role: str) -> tuple[str, ...] | None:
        """Pick the members for a role such as "any 2 pd", or return None if `role` is not a valid role.

        A role that starts with "another" excludes the members already picked. Raises ValueError if the role asks for
        zero members or for more than are available.
        """
        if role.lower() == PD_LEADER:
            self.pd_leader = self.pd_leader or self._sample(role, Role.PD, 1, is_other=False)[0]
            return (self.pd_leader,)
        found = _ROLE.fullmatch(role.lower())
        return found and self._sample(role, Role(found[3]), int(found[2] or 1), is_other=found[1] == "another")

    def reserve(self, member: str) -> tuple[str, ...]:
        """Mark an explicitly named member as picked."""
        self._taken.add(member)
        return (member,)

    def _sample(self, text: str, role: Role, count: int, *, is_other: bool) -> tuple[str, ...]:
        names = [
            member.name for member in self._topology.of_role(role) if not (is_other and member.name in self._taken)
        ]
        if count == 0:
            raise ValueError(f"{short_repr(text)} selects no members")
        if count > len(names):
            raise ValueError(f"not enough members for {short_repr(text)}; available: {', '.join(names) or 'none'}")
        chosen = tuple(sorted(self._random.sample(names, count)))
        self._taken.update(chosen)
        return chosen
