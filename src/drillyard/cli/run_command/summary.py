"""What `drillyard run` reports after its command has exited."""

from __future__ import annotations

from dataclasses import asdict, dataclass
from typing import TYPE_CHECKING, Any

from drillyard.health.report import DownReport, SavedEvidence, format_time_of_day
from drillyard.model.deployment import format_name_option, removal_command
from drillyard.model.plurals import format_count

if TYPE_CHECKING:
    from drillyard.operations.chaos import ChaosLog


@dataclass(frozen=True, slots=True)
class RunSummary:
    cluster: str
    exit_code: int
    chaos: ChaosLog | None
    evidence: SavedEvidence | None
    down: DownReport | None
    is_left_running: bool

    def to_json(self) -> dict[str, Any]:
        document = {"cluster": self.cluster, "evidence": self.evidence.text if self.evidence else ""}
        return document | ({"chaos": asdict(self.chaos)} if self.chaos else {})

    def lines(self) -> list[str]:
        lines = chaos_lines(self.chaos) if self.chaos else []
        if self.exit_code:
            lines.append(f"drillyard: the command exited with code {self.exit_code}")
        if self.evidence is not None:
            lines.append(f"drillyard: {'logs and report: ' if self.evidence.is_saved else ''}{self.evidence.text}")
        if self.is_left_running:
            stop = f"drillyard down{format_name_option(self.cluster)}"
            lines.append(f"drillyard: {self.cluster} is still running; stop it with `{stop}`")
        if self.down is not None and self.down.evidence:
            lines.append(f"drillyard: a member exited unexpectedly; logs and report: {self.down.evidence}")
        if self.down is not None and not self.down.is_clean:
            left = ", ".join(self.down.left)
            lines.append(f"drillyard: could not remove {left}; try again with {removal_command(self.cluster)}")
        return lines


def chaos_options(log: ChaosLog) -> str:
    """Return the options of `run` that repeat the series."""
    return f"--chaos-seed {log.seed} --chaos-kinds {','.join(log.kinds)} --chaos-interval {log.interval_s:g}s"


def chaos_lines(log: ChaosLog) -> list[str]:
    """Return a table of the faults. The time of day is in UTC, for comparison with logs."""
    lines = [f"drillyard: chaos injected {format_count(len(log.faults), 'fault')}"]
    if log.faults:
        lines.append(f"  {'time (UTC)':<12}  {'after':>9}  {'for':>7}  {'fault':<11}  {'member':<6}  effect")
    for fault in log.faults:
        after_s, lasted_s = fault.started_at - log.started_at, (fault.ended_at or fault.started_at) - fault.started_at
        times = f"{format_time_of_day(fault.started_at)}  {after_s:7.1f} s  {lasted_s:5.1f} s"
        lines.append(f"  {times}  {fault.kind:<11}  {fault.member:<6}  {fault.effect or 'none measured'}")
    if log.problem:
        lines.append(f"drillyard: {log.problem}")
    elif not log.faults:
        lines.append(
            "drillyard: the command ended before the first fault; run it for longer, or lower --chaos-interval"
        )
    return [*lines, f"drillyard: repeat the series with {chaos_options(log)}"]
