"""Background notices that are unrelated to the incident, so that a relevant notice does not stand out."""

from __future__ import annotations

from collections.abc import Sequence
from random import Random

from drillyard.drills.spec.seeds import background_seed

AGE_RANGE_S = (300, 3 * 24 * 3600)
_TEXTS = (
    "Hardware: a fan in {tikv}'s host was replaced without a shutdown.",
    "Hardware: {pd}'s host is due for a firmware update next month. We will request a maintenance window.",
    "Hardware: one of the two power supplies in {tikv}'s host reported a voltage dip. It has recovered.",
    "Network: the core switches were upgraded. No link went down.",
    "Network: a rule for the office VPN was added to the firewall.",
    "Security: new kernel packages are installed on all hosts. They take effect at the next reboot.",
    "Security: the SSH keys on {tikv}'s host were rotated.",
    "Monitoring: the dashboards have moved to a new folder.",
    "Monitoring: Prometheus retention is now 30 days.",
    "Applications: version 4.12 of the shop has been deployed. It only changes UI text.",
    "Applications: the staging cluster is being load-tested this week.",
    "Backups: last night's backup passed its restore test.",
    "Capacity: {tikv}'s disk is three years old and is due for replacement next quarter.",
    "Time: {pd}'s host now uses the new NTP pool. Its offset is below a millisecond.",
)


def pick_background_notices(seed: int, count: int, members: Sequence[str]) -> tuple[tuple[float, str], ...]:
    """Return `count` random notices as (age in seconds, text).

    They mention only the first three members of each role, so that they do not vary with the size of the cluster.
    """
    chance = Random(f"{background_seed(seed)} notices")  # noqa: S311  # must be reproducible
    of_role = {role: [name for name in members if name.startswith(role)][:3] or [role] for role in ("pd", "tikv")}
    return tuple(
        (
            chance.randrange(*AGE_RANGE_S),
            text.format_map({role: chance.choice(names) for role, names in of_role.items()}),
        )
        for text in chance.sample(_TEXTS, count)
    )
