"""Actions on the applications and scheduled jobs that only shifts and episodes have."""

from __future__ import annotations

import json
import math
from contextlib import suppress
from typing import TYPE_CHECKING, Annotated, Any

from drillyard.actions.effects import sets
from drillyard.actions.parameters import MemberName
from drillyard.actions.table import action
from drillyard.errors import Misuse
from drillyard.inputs.limits import short_repr
from drillyard.model.jobs import ENABLED, LIMITS, JobFile, JobValue
from drillyard.model.state import keys

if TYPE_CHECKING:
    from drillyard.access import ClusterAccess

OPERATOR_ACCOUNT = "oncall"
MAX_VALUE_CHARS = 100
JobName = Annotated[str, "the name of an application or a scheduled job"]


@action(changes=False, is_on_host=True)
async def cron(cluster: ClusterAccess, member: MemberName) -> dict[str, Any]:
    """List the scheduled jobs on a member's host, and say when its configuration file was last written."""
    from drillyard.operations.job_files import read_jobs

    files, now = read_jobs(cluster), cluster.clock.now()
    jobs = [
        {"name": one.name, "schedule": one.schedule, ENABLED: one.settings[ENABLED]}
        | {"last_ran_ago_s": round(now - one.output[-1][0])}
        for one in files.jobs.values()
        if one.host == member
    ]
    edited_at = files.config_edits.get(member)
    return {"jobs": jobs} | ({} if edited_at is None else {"config_file_modified_ago_s": round(now - edited_at)})


def _find_job(cluster: ClusterAccess, name: str) -> JobFile:
    from drillyard.operations.job_files import read_jobs

    if (found := read_jobs(cluster).jobs.get(name)) is None:
        raise Misuse(
            f"there is no job {short_repr(name)} that you can inspect or change",
            "name a scheduled job, as listed by `cron`, or an application other than the main load",
        )
    return found


@action(changes=False)
async def job(cluster: ClusterAccess, job: JobName) -> dict[str, Any]:
    """Show a job's description, settings and latest output."""
    found, now = _find_job(cluster, job), cluster.clock.now()
    details = {
        "about": found.about,
        "host": found.host,
        "schedule": found.schedule,
        "terms": found.terms,
        "settings": found.settings,
        "modified": {"ago_s": round(now - found.modified_at), "by": found.modified_by},
        "output": [{"ago_s": round(now - at), "text": text} for at, text in found.output],
    }
    return {name: value for name, value in details.items() if value}


def parse_job_value(found: JobFile, setting: str, given: object) -> JobValue | None:
    """Return the setting's new value, or None to remove it. Raises Misuse if the value is invalid."""
    from drillyard.inputs.records import suggest

    if setting not in (*found.settings, *found.removed):
        raise Misuse(f"{found.name} has no setting {short_repr(setting)}", suggest(setting, found.settings))
    value = given
    if isinstance(given, str) and len(given) <= MAX_VALUE_CHARS:
        with suppress(ValueError):
            value = json.loads(given)
    name = setting.rpartition(".")[2]
    if value is None and found.host and setting != ENABLED:
        return None
    if name == ENABLED:
        is_valid, fix = isinstance(value, bool), "use true or false"
    elif name in LIMITS:
        least, most = LIMITS[name]
        is_valid = type(value) in (int, float) and isinstance(value, int | float) and least <= value <= most
        fix = f"use a number from {least} to {most}"
    else:
        is_number = isinstance(value, int | float) and math.isfinite(value)
        is_valid = is_number or (isinstance(value, str) and len(value) <= MAX_VALUE_CHARS)
        fix = f"use a number, or at most {MAX_VALUE_CHARS} characters"
    if not is_valid or not isinstance(value, JobValue):
        raise Misuse(f"{setting} cannot be {short_repr(given)}", fix)
    return value


@action(effects=[sets(keys.JOB_SETTING.of("{job}", "{setting}"))])
async def edit_job(
    cluster: ClusterAccess,
    job: JobName,
    setting: Annotated[str, "one of the job's settings"],
    value: Annotated[str | int | float | None, "new value; omit it to remove a scheduled job's setting"] = None,
) -> dict[str, Any]:
    """Change a job's setting. An application applies it at once, and a scheduled job when it next runs."""
    from drillyard.operations.job_files import editing_jobs

    parsed = parse_job_value(_find_job(cluster, job), setting, value)
    with editing_jobs(cluster) as files:
        edited = files.jobs[job]
        before, edited.modified_at, edited.modified_by = (
            edited.settings.get(setting),
            cluster.clock.now(),
            OPERATOR_ACCOUNT,
        )
        if parsed is not None:
            edited.settings[setting] = parsed
        elif before is not None:
            del edited.settings[setting]
            edited.removed.append(setting)
    return {"before": before, "now": parsed}
