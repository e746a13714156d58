"""Draw the scheduled jobs of a cluster. Those that undo a repair have the same names and descriptions as the others."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from random import Random

from drillyard.drills.rulesets.shift.jobs.plan import RUN_EVERY_S, ScheduledJob
from drillyard.model.jobs import ENABLED, STORES, JobFile, JobValue

# Store settings that no event changes, and that jobs enforce without harm.
HARMLESS_SETTINGS: Mapping[str, JobValue] = {"gc.batch-keys": 512, "raftstore.apply-max-batch-size": 256}
MANAGER_NAMES = ("config-sync", "fleet-agent", "host-baseline", "deploy-agent", "state-apply")
_MANAGER_WORK = (
    ("renews the TLS certificates", "certificates are valid"),
    ("distributes the SSH keys", "keys are up to date"),
    ("installs security updates", "no updates"),
    ("registers the hosts with the monitoring system", "all hosts are registered"),
    ("rotates the service accounts' secrets", "no secret is due"),
)
_SCRIPT_NAMES = ("tune-up", "keepalive", "post-deploy", "fixup", "watchdog", "catch-up")
_SCRIPT_ORIGINS = (
    "last spring's load test",
    "the move to this data centre",
    "an old latency ticket",
    "a finished audit",
)
_CHORES = (
    ("log-shipper", "Sends the members' logs to the archive.", "sent 3 files"),
    ("backup-check", "Verifies the latest backup.", "the backup is complete"),
    ("disk-report", "Reports the disks' health to the hardware team.", "no disk errors"),
    ("time-check", "Compares the host's clock with the time servers.", "the offset is below 2 ms"),
    ("usage-export", "Records the storage used, for invoicing.", "wrote 1 record"),
)
_AUTHORS = ("platform", "tooling", "dba", "release")


@dataclass(slots=True)
class Crontabs:
    """The jobs of one cluster. A manager is needed, whereas a script is temporary and may be disabled."""

    chance: Random
    hosts: Sequence[str]
    first_run_s: float
    jobs: list[ScheduledJob] = field(default_factory=list)
    temporary: list[str] = field(default_factory=list)

    def add_manager(self, settings: Mapping[str, JobValue]) -> str:
        taken = {job.report for job in self.jobs}
        work, report = self.chance.choice([one for one in _MANAGER_WORK if one[1] not in taken])
        about = f"Configuration management. It enforces its settings, and {work}."
        return self._add(self._draw_name(MANAGER_NAMES), about, report, settings)

    def add_script(self, settings: Mapping[str, JobValue]) -> str:
        about = f"A temporary script from {self.chance.choice(_SCRIPT_ORIGINS)}. It enforces its settings."
        self.temporary.append(self._add(self._draw_name(_SCRIPT_NAMES), about, "done", settings))
        return self.temporary[-1]

    def add_harmless_jobs(self) -> None:
        self.add_manager({})
        self.add_script({})
        for name, about, report in self.chance.sample(_CHORES, 3):
            self._add(name, about, report, None)

    def _draw_name(self, names: Sequence[str]) -> str:
        return self.chance.choice([name for name in names if all(job.file.name != name for job in self.jobs)])

    def _add(self, name: str, about: str, report: str, settings: Mapping[str, JobValue] | None) -> str:
        chance, enforced = self.chance, list((settings or {}).items())
        if settings is not None:
            harmless, value = chance.choice(list(HARMLESS_SETTINGS.items()))
            enforced.append((f"{STORES}.{harmless}", value))
        chance.shuffle(enforced)
        # Only the jobs that cause the incident run just before it. The others run at any time.
        first_run_s = self.first_run_s if settings else chance.randrange(30, RUN_EVERY_S)
        file = JobFile(
            name=name,
            about=about,
            settings={ENABLED: True, **dict(enforced)},
            host=chance.choice(self.hosts),
            schedule=f"every {RUN_EVERY_S // 60} minutes",
            modified_at=first_run_s - chance.randrange(60, 240) if settings else -86_400.0 * chance.randint(2, 200),
            modified_by=chance.choice(_AUTHORS),
            output=[(min(first_run_s, RUN_EVERY_S) - RUN_EVERY_S * ago, report) for ago in (2, 1)],
        )
        self.jobs.append(ScheduledJob(file, first_run_s, report))
        return name
