"""Converts results to JSON documents that follow docs/drillyard.schema.json.

All commands share one envelope and omit the fields that do not apply to them. Cluster IDs are strings, because many
JSON parsers lose precision on numbers that large. Timestamps are seconds since the epoch.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import asdict
from typing import TYPE_CHECKING, Any

from drillyard.health.finding_report import as_concerns, finding_record, summarise
from drillyard.health.findings.finding import ClusterFinding, UncheckedRule
from drillyard.health.report import (
    Diagnosis,
    DownReport,
    HealthCheckRow,
    MemberRow,
    Problem,
    ProofReport,
    Report,
    ResetReport,
    TimelineEntry,
    cause_record,
)
from drillyard.health.survivability import FailureTolerance, LostQuorums, Survivability
from drillyard.model.deployment import TiFlashStore
from drillyard.model.observation import PdChange

if TYPE_CHECKING:
    from drillyard.conformance.results import ConformanceReport
    from drillyard.health.outage import Outage
    from drillyard.operations.measure_outage import OutageReport
    from drillyard.operations.simulate import SimulationReport
    from drillyard.operations.status import Connection, DeploymentStatus, LogLine

FORMAT = 1
COMMANDS_WITH_FINDINGS = ("verify", "diagnose")  # their documents have the key `findings` even after an error


def envelope(command: str, exit_code: int, **parts: Any) -> dict[str, Any]:
    if command in COMMANDS_WITH_FINDINGS:
        parts.setdefault("findings", [])
    return {"format": FORMAT, "command": command, "ok": exit_code == 0, "exit_code": exit_code, **parts}


def report_to_json(report: Report) -> dict[str, Any]:
    return {
        "deployment": report.deployment,
        "runtime": report.runtime,
        "ending": report.ending.value,
        "is_ready": report.is_ready,
        "were_writes_tried": report.were_writes_tried,
        "proven": report.proven,
        "elapsed_s": round(report.elapsed_s, 3),
        "cluster_id": str(report.cluster_id) if report.cluster_id else "",
        "pd_leader": report.pd_leader,
        "pd_endpoints": list(report.pd_endpoints),
        "gates": [health_check_to_json(row) for row in report.gates],
        "members": [member_to_json(row) for row in report.members],
        "timeline": [timeline_entry_to_json(entry) for entry in report.timeline],
        "survivability": survivability_to_json(report.survivability),
        **tiflash_to_json(report.tiflash),
    }


def tiflash_to_json(stores: Sequence[TiFlashStore]) -> dict[str, Any]:
    return {"tiflash": [asdict(store) for store in stores]} if stores else {}


def verification_to_json(report: Report, findings: Sequence[ClusterFinding]) -> dict[str, Any]:
    concerns = [cause_record(cause) for cause in as_concerns(findings, report.trouble)]
    parts = {"report": report_to_json(report), "findings": [finding_record(finding) for finding in findings]}
    return parts | ({"concerns": concerns} if concerns else {})


def unchecked_to_json(rules: Sequence[UncheckedRule]) -> dict[str, Any]:
    return {"not_checked": [asdict(rule) | {"subjects": list(rule.subjects)} for rule in rules]} if rules else {}


def findings_summary_to_json(report: Report, findings: Sequence[ClusterFinding]) -> dict[str, Any]:
    """Return the result of the MCP tool `findings`. It omits the members, which are many on a large cluster."""
    return {
        "summary": summarise(report, findings),
        "checks": {row.gate: row.status for row in report.gates},
        "findings": [finding_record(finding) for finding in findings],
    }


def survivability_to_json(seen: Survivability | None) -> dict[str, Any] | None:
    if seen is None:
        return None
    return {
        "text": list(seen.text),
        "pd": tolerance_to_json(seen.pd),
        "tikv": tolerance_to_json(seen.tikv),
        "regions": seen.regions,
        "is_complete": seen.is_complete,
    }


def tolerance_to_json(margin: FailureTolerance) -> dict[str, Any]:
    return {
        "may_fail": margin.may_fail,
        "critical": [{"member": loss.member, "breaks": quorums_to_json(loss.breaks)} for loss in margin.critical],
        "lost": quorums_to_json(margin.lost),
        "short": quorums_to_json(margin.short),
        "unknown": list(margin.unknown),
    }


def quorums_to_json(quorums: LostQuorums) -> dict[str, Any]:
    return {"count": quorums.count, "regions": list(quorums.regions), "because": quorums.because}


def diagnosis_to_json(diagnosis: Diagnosis) -> dict[str, Any]:
    return {**verification_to_json(diagnosis.report, diagnosis.findings), "evidence": diagnosis.evidence}


def health_check_to_json(row: HealthCheckRow) -> dict[str, Any]:
    return {
        "gate": row.gate,
        "status": row.status,
        "lacks": list(row.lacks),
        "members": list(row.members),
        "found": row.found,
        "open_after_s": None if row.open_after_s is None else round(row.open_after_s, 3),
    }


def member_to_json(row: MemberRow) -> dict[str, Any]:
    end = {
        "code": row.exit_code,
        "signal": row.exit_signal or None,
        "asked": row.exit_asked,
        "oom": row.exit_oom,
    }
    return {
        "name": row.name,
        "role": row.role,
        "kind": row.kind,
        "version": row.version,
        "state": row.state,
        "pid": row.pid,
        "exit": None if row.exit_asked is None else end,
        "addresses": dict(row.addresses),
        "log_path": str(row.log_path or ""),
        "container": row.container,
        "restarts": row.restarts,
    }


def network_to_json(connection: Connection) -> dict[str, Any] | None:
    """Describe the container network, or return None if the members listen directly on this machine."""
    network = connection.standing.network
    if network is None:
        return None
    return {
        "name": network.name,
        "hosts": dict(network.hosts),
        "published": dict(network.published),
        "is_reachable": connection.is_reachable,
    }


def timeline_entry_to_json(entry: TimelineEntry) -> dict[str, Any]:
    return {"at": round(entry.at, 3), "text": entry.text, "member": entry.member, "gate": entry.gate}


def problem_to_json(trouble: Problem) -> dict[str, Any]:
    return {
        "kind": trouble.ending.value,
        "text": trouble.text,
        "gate": trouble.gate,
        "lacks": list(trouble.lacks),
        "last_reading": trouble.last_reading,
        "culprit": trouble.culprit,
        "log_path": trouble.log_path,
        "log_lines": list(trouble.log_lines),
        "evidence": trouble.evidence,
        "next_command": trouble.next_command,
        "state": trouble.state,
        "cause": None if trouble.cause is None else cause_record(trouble.cause),
    }


def error_to_json(kind: str, text: str, fix: str = "") -> dict[str, Any]:
    return {"kind": kind, "text": text, "mend": fix}


def down_report_to_json(report: DownReport) -> dict[str, Any]:
    return {
        "deployment": report.deployment,
        "is_clean": report.is_clean,
        "stopped": list(report.stopped),
        "killed": list(report.killed),
        "checked_pids": report.checked_pids,
        "checked_ports": report.checked_ports,
        "checked_containers": report.checked_containers,
        "left": list(report.left),
        "is_data_deleted": report.is_data_deleted,
        "kept": list(report.kept),
        "evidence": report.evidence,
        **({"is_detached": True} if report.is_detached else {}),
    }


def reset_report_to_json(reset: ResetReport) -> dict[str, Any]:
    return {
        "report": report_to_json(reset.report),
        "reset": {
            "started": list(reset.started),
            "resumed": list(reset.resumed),
            "is_data_deleted": reset.is_data_deleted,
            "evidence": reset.evidence,
        },
    }


def proof_to_json(proof: ProofReport) -> dict[str, Any]:
    parts: dict[str, Any] = {
        "report": report_to_json(proof.report),
        "checks": [{"check": check, "holds": holds} for check, holds in proof.checks],
    }
    if proof.down is not None:
        parts["down"] = down_report_to_json(proof.down)
    return parts


def conformance_to_json(report: ConformanceReport) -> dict[str, Any]:
    return {
        "at": round(report.at, 3),
        "emulated": report.emulated,
        "elapsed_s": round(report.elapsed_s, 3),
        "has_passed": report.has_passed,
        "is_complete": report.is_complete,
        "rows": [
            {
                "program": row.program,
                "version": row.version,
                "area": row.area,
                "result": row.result.value,
                "checks": [
                    {"check": check.name, "passed": check.is_passed, "why": check.why, "note": check.note}
                    for check in row.checks
                ],
                "not_run": row.not_run,
                "mend": row.mend,
            }
            for row in report.rows
        ],
    }


def status_to_json(status: DeploymentStatus) -> dict[str, Any]:
    return {
        "deployment": status.name,
        "runtime": status.runtime,
        "is_up": status.is_up,
        "directory": str(status.directory),
        "pd_endpoints": list(status.pd_endpoints),
        "members": [member_to_json(row) for row in status.members],
        "survivability": survivability_to_json(status.survivability),
        **tiflash_to_json(status.tiflash),
    }


def outages_to_json(report: OutageReport) -> dict[str, Any]:
    return {
        "operation": report.order.operation.value,
        "asked_at": round(report.strike.asked_at, 6),
        "done_at": round(report.strike.done_at, 6),
        "watched_s": round(report.watched_s, 6),
        "interval_s": report.pace_s,
        "regions": [outage_to_json(region) for region in report.regions],
        "regions_left_out": report.left_out,
        "timestamps": None if report.timestamps is None else outage_to_json(report.timestamps),
        "pd": [pd_change_to_json(change) for change in report.changes],
        "keys_left": [key.hex().upper() for key in report.keys_left],
    }


def outage_to_json(one: Outage) -> dict[str, Any]:
    gap, moved = one.gap, one.moved
    return {
        "region_id": one.region_id or None,
        "is_served": one.is_served,
        "outage_s": None if gap is None else round(gap.length_s, 6),
        "last_good_at": None if gap is None else round(gap.begins, 6),
        "first_good_at": None if gap is None or gap.ends is None else round(gap.ends, 6),
        "interruptions": len(one.further) + (gap is not None),
        "longest_gap_s": round(one.longest_s, 6),
        "pd_noticed": None if one.noticed is None else pd_change_to_json(one.noticed),
        "leader_moved": None
        if moved is None
        else {"at": round(moved.at, 6), "before": moved.before, "after": moved.after},
        "lost": one.lost,
    }


def pd_change_to_json(change: PdChange) -> dict[str, Any]:
    return {
        "at": round(change.at, 6),
        "what": change.word.value,
        "subject": change.subject,
        "before": change.before,
        "after": change.after,
    }


def simulation_to_json(report: SimulationReport) -> dict[str, Any]:
    one = report.only
    return {
        "version": report.version,
        "seeds": report.seeds,
        "first_seed": report.order.first,
        "undecided": report.undecided,
        "elapsed_s": round(report.elapsed_s, 3),
        "virtual_s": round(report.virtual_s, 3),
        "times_real_time": round(report.times_real_time, 1),
        "totals": dict(report.totals),
        "trace": None if one is None else one.trace,
        "tale": [] if one is None else [{"at_s": at, "text": text} for at, text in one.log],
        "failures": [
            {
                "seed": failure.seed,
                "invariant": failure.invariant,
                "text": failure.text,
                "trace": failure.trace,
                "replay": failure.replay,
            }
            for failure in report.failures
        ],
    }


def log_line_to_json(line: LogLine) -> dict[str, Any]:
    return {"member": line.member, "text": line.text}
