"""The state reader and the table of state keys agree, on a cluster that has something of everything."""

import ast
import json
import re
from fnmatch import filter as matching

from drillyard.actions.executor import ActionExecutor
from drillyard.actions.requests import Outcome, Policy
from drillyard.drills.trial.state_reader import WATCHED_EVERY, StateReader
from drillyard.model.jobs import JobFile, JobFiles
from drillyard.model.state import keys
from drillyard.model.state.entry import PLACEHOLDER, StatePart, When
from drillyard.model.state.lookup import ENTRIES, find_entry
from drillyard.operations.job_files import write_jobs
from tests.support.state_keys import sources

EXAMPLE_NAMES = {"NAME": "tikv1", "KIND": "miss-peer", "LABEL": "zone", "KEY": "a"}
WATCHED = [
    PLACEHOLDER.sub(lambda found: EXAMPLE_NAMES[found[0]], one.pattern) for one in ENTRIES if one.when is When.IF_USED
]
LABEL_RULE = {"labels": [{"key": "a", "value": "b"}], "rule_type": "key-range"}
REQUESTS = (
    ("/config?ttlSecond=600", {"schedule.max-merge-region-size": 1}),
    ("/config/label-property", {"action": "set", "type": "reject-leader", "label-key": "a", "label-value": "b"}),
    ("/config/rule_group", {"id": "mine", "index": 1}),
    ("/config/region-label/rule", {"id": "mine", "data": [{"start_key": "61", "end_key": "62"}], **LABEL_RULE}),
    ("/pd/api/v2/keyspaces", {"name": "shop", "config": {"owner": "me"}}),
    ("/schedulers", {"name": "label-scheduler"}),
)
STORE_SCHEDULERS = {"evict-leader-scheduler": "tikv0", "grant-leader-scheduler": "tikv1"}


async def create_missing_keys(cluster):
    write_jobs(cluster, JobFiles({"shop": JobFile(name="shop", about="", settings={"enabled": True})}))
    executor = ActionExecutor(cluster, Policy.ALL)
    calls = [("pd-send", {"method": "POST", "path": path, "body": json.dumps(body)}) for path, body in REQUESTS]
    calls += [("add-scheduler", {"scheduler": name, "member": store}) for name, store in STORE_SCHEDULERS.items()]
    calls += [("edit-config", {"member": "tikv1", "setting": "log.level", "value": "debug"}), ("run-gc", {})]
    for name, arguments in calls:
        answer = await executor.call(name, arguments)
        assert answer.outcome is Outcome.DONE, (name, arguments, answer.why)


def read_parts(virtual_cluster):
    """Return what a poll reads, what it adds for watched keys, and what a full read finds, each by part."""

    async def read(cluster, watched, is_whole=False):
        reader = StateReader(cluster, watched)
        await reader.read_changes()
        await reader.read_changes(is_whole=is_whole)
        return reader._parts

    async def steps(cluster):
        await create_missing_keys(cluster)
        return await read(cluster, ()), await read(cluster, WATCHED), await read(cluster, WATCHED, is_whole=True)

    return virtual_cluster(steps)


def entries_in(parts):
    return {entry for part in parts.values() for key in part for entry in ENTRIES if entry.matches(key)}


def test_the_reader_reads_exactly_the_entries_from_their_parts_at_their_times(virtual_cluster):
    polled, watched, whole = read_parts(virtual_cluster)
    for name, part in whole.items():
        assert [key for key in part if not find_entry(key)] == []
        assert {entry.part for entry in entries_in({name: part})} == {
            name if isinstance(name, StatePart) else StatePart.MEMBER_CONFIG
        }
    found = {
        When.EVERY_POLL: entries_in(polled),
        When.IF_USED: entries_in(watched) - entries_in(polled),
        When.FULL_READ: entries_in(whole) - entries_in(watched),
    }
    for when, entries in found.items():
        assert {entry.pattern for entry in entries} == {entry.pattern for entry in ENTRIES if entry.when is when}


def test_polls_also_read_the_parts_of_watched_settings(virtual_cluster):
    async def steps(cluster):
        reader = StateReader(cluster, [keys.DEFAULT_RULE, keys.MEMBER_CONFIG.of("tikv1", "log.level")])
        for _ in range(WATCHED_EVERY - 1):
            await reader.read_changes()
        before = set(reader._parts)
        await reader.read_changes()
        return reader._parts.keys() - before

    assert virtual_cluster(steps) == {StatePart.RULES, "tikv1"}


def globs_with_literal_names():
    """Yield a glob for each call such as `keys.PD_CONFIG.of("schedule.leader-schedule-limit")` in the source."""
    for _, tree in sources():
        for call in (node for node in ast.walk(tree) if isinstance(node, ast.Call)):
            if not any(isinstance(one, ast.Constant) for one in call.args):
                continue
            if found := re.fullmatch(r"(?:keys\.)?([A-Z_]+)\.of", ast.unparse(call.func)):
                names = (one.value if isinstance(one, ast.Constant) else "*" for one in call.args)
                yield re.sub(r"\{\w+\}", "*", getattr(keys, found[1]).of(*names))


def test_the_settings_that_the_source_names_exist(virtual_cluster):
    *_, whole = read_parts(virtual_cluster)
    state = [key for part in whole.values() for key in part]
    globs = set(globs_with_literal_names())
    assert keys.MAX_REPLICAS in globs
    assert [glob for glob in globs if not matching(state, glob)] == []
