"""Each rule fires on its own evidence, and stays silent on a similar healthy cluster."""

import math
import re
import shlex
from dataclasses import replace

import pytest

from drillyard.health.causes.catalogue import ALL_CAUSES
from drillyard.health.findings import metrics
from drillyard.health.findings.applications import describe_transaction
from drillyard.health.findings.finding import Severity
from drillyard.health.findings.metrics import parse_metrics
from drillyard.health.findings.rules import RULES, find_all
from drillyard.health.findings.survey import (
    StoreRecord,
    Survey,
    SurveyedJob,
    SurveyedMember,
    SurveyedTransaction,
)
from drillyard.health.previous_runs import PreviousRun, RunEnding
from drillyard.health.restarts import RestartState
from drillyard.model.topology import Role
from tests.support.surveys import (
    BALANCERS,
    FILLING,
    ISOLATED,
    SETTINGS,
    SILENT,
    THROTTLED,
    failed,
    found,
    host,
    leaving,
    locked,
    pages,
    pair,
    prewrites,
    survey,
    took,
    traffic,
    trips,
    uneven,
    window,
)


def sharing_a_host(memory_gib):
    settings = {"storage.block-cache.capacity": "28GiB"}
    stores = (SurveyedMember(f"tikv{n}", address=f"h1:2016{n}", settings=settings) for n in range(2))
    return Survey(tuple(stores), host_memory_bytes={"h1": memory_gib << 30})


def restarted(ending):
    run = PreviousRun(ending, last_seen_at=9980)
    return survey(member={"started_at": 9990, "previous_run": run}, pd_page=f"{metrics.START_TIME} 1", at=10_000)


CASES = {  # rule -> (a survey that triggers it, a similar one that does not)
    "host_down": (host(is_down=True), host()),
    "wrong_data_dir": pair(lambda n: host(rejected_store_id=n, other_data_dirs=("old",)), 99, None),
    "data_lost": pair(lambda n: host(rejected_store_id=n), 99, 1),
    "pd_started_empty": pair(
        lambda n: survey(check_causes=tuple(failed("cluster-id-mismatch", f"tikv{i}") for i in range(n))), 3, 0
    ),
    "retired_store": pair(lambda state: survey({"state": state}, member={"is_active": False}), "Tombstone", "Offline"),
    "recent_restart": pair(restarted, RunEnding.PANIC, RunEnding.CLEAN),
    "caches_overcommit_host": pair(sharing_a_host, 64, 128),
    "tiflash_removal": pair(lambda state: survey(tiflash={"tiflash-9": StoreRecord(9, state)}), "Offline", "Up"),
    "loading_store": (host(is_loading=True), host()),
    "etcd_quota": pair(lambda size: survey(pd_page=f"{metrics.ETCD_QUOTA} 100\n{metrics.ETCD_SIZE} {size}"), 81, 79),
    "safe_point_held": pair(lambda store: survey(store, safe_point_ages_s={"feed": 7200}, gc_age_s=7200), FILLING, {}),
    "safe_point_ahead": pair(lambda age_s: survey(gc_age_s=age_s), -86_400, -30),
    "tiflash_low_space": pair(
        lambda is_low: survey(tiflash={"tiflash-9": StoreRecord(9, "Up", is_low_on_space=is_low)}), True, False
    ),
    "space_ratio_lowered": pair(lambda ratio: survey(FILLING, config={"schedule.low-space-ratio": ratio}), 0.7, 0.79),
    "removal_in_progress": pair(lambda state: survey({"state": state}, have_checks_passed=True), "Offline", "Up"),
    "removal_stalled": (leaving(), survey({"state": "Offline", "replicas": 24})),
    "stores_uneven": pair(lambda kinds: uneven(balancing=kinds), (), ("leader", "region")),
    "region_oversized": pair(lambda size: survey(region_sizes_mib={7: size}), 3000, 300),
    "gc_off": pair(lambda store: survey(store, gc_age_s=math.inf), FILLING, {"free": 0.1}),
    "low_space": pair(lambda has_room: survey({"is_low_on_space": True, "has_room_to_grow": has_room}), False, True),
    "cut_from_clients": (trips(clients=None, tikv0=0.001), trips(clients=None)),
    "cut_from_pd": (trips(SILENT, pd0=None), trips(pd0=None)),
    "slow_between_members": (trips(tikv0=0.3, tikv1=0.3), trips(tikv0=0.3, tikv1=0.001)),
    "slow_from_clients": (trips(clients=0.55), trips(clients=0.45)),
    "slow_store_disk": pair(lambda count: survey(page=took(metrics.APPEND_LOG, 0.5, count)), 3, 1),
    "hung_store_disk": pair(lambda score: survey(SILENT, f"{metrics.SLOW_SCORE} {score}"), 100, 1),
    "slow_pd_disk": (survey(pd_s=8, failed_check="timestamps"), survey(pd_s=8)),
    "repair_off": pair(lambda limit: survey(config={"schedule.replica-schedule-limit": limit}), 0, 1),
    "repair_postponed": pair(lambda time: survey(config={"schedule.max-store-down-time": time}), "999h0m0s", "2h0m0s"),
    "repair_throttled": pair(
        lambda rate: survey(config={f"schedule.store-limit.{i}.add-peer": rate for i in range(5)}), 0.01, 5
    ),
    "queued_writes": pages(f'{metrics.LOCK_QUEUE}{{type="waiters"}}', 500, 5),
    "diagnosis_incomplete": pair(
        lambda passed: survey(member={"is_unread": True}, have_checks_passed=passed), True, False
    ),
    "no_store_fits": pair(lambda zones: survey(SILENT, config=ISOLATED, zones=zones), "aabc", "abca"),
    "labels_ignored": (survey(zones="aabc"), survey(zones="abcd")),
    "leaders_evicted": (survey({"is_evicted": True}), survey({"is_evicted": True, **SILENT})),
    "leader_weight": pair(lambda weight: survey({"leader_weight": weight, "leaders": 40}), 9, 1),
    "balance_off": pair(
        lambda is_paused: survey(schedulers=BALANCERS | {"balance-leader-scheduler": is_paused}),
        True,
        False,
    ),
    "merge_off": pair(
        lambda key: survey(config={f"schedule.max-merge-region-{key}": 0}, small_regions=50), "size", "keys"
    ),
    "write_stall": pages(f'{metrics.LEVEL_FILES}{{level="0"}}', 20, 4),
    "hot_region": pair(lambda page: survey(page=page, traffic=traffic(4)), THROTTLED, ""),
    "store_overloaded": pages(metrics.PENDING_COMMANDS, 1001, 900),
    "slow_requests": pair(lambda s: survey(page=took(metrics.STORAGE_LATENCY, s, labels='{type="write"}')), 1, 0.05),
    "near_limit": pages(f"{metrics.MEMORY_QUOTA} 100\n{metrics.MEMORY}", 95, 75),
    "critical_error": pages(metrics.CRITICAL_ERRORS, 1, 0),
    "timestamps_ahead": (survey(timestamps_ahead_s=3600), survey(timestamps_ahead_s=63)),
    "clock_drift": pair(lambda offset_s: survey(member={"clock_offset_s": offset_s}), 50, 61),
    "versions_differ": pair(lambda version: survey(member={"version": version}), "8.1.0", ""),
    "settings_differ": pair(lambda name: survey(member={"settings": {name: 1}}), "gc.batch-keys", "storage.data-dir"),
    "entry_too_large": pair(lambda n: survey(jobs=(SurveyedJob("export", 5, n, "raft entry is too large"),)), 9, 1),
    "hot_key": (survey(page=prewrites(60)), survey(page=prewrites(10))),
    "long_transaction": (locked(55, True), locked(35, True)),
    "locks_left": (locked(600, False), locked(55, False)),
    "resolved_ts_stuck": pages(f"{metrics.RESOLVED_TS_REGION} 7\n{metrics.RESOLVED_TS_GAP}", 700_000, 20_000),
}


@pytest.mark.parametrize("rule", RULES, ids=lambda rule: rule.detect.__name__)
def test_a_rule_fires_only_on_its_evidence(rule):
    faulty, healthy = CASES[rule.detect.__name__]
    (finding,) = find_all(faulty)
    assert (finding.cause, finding.threshold) == (rule.cause, rule.threshold)
    assert shlex.split(finding.evidence, comments=True)[0] in ("curl", "pd-ctl", "tikv-ctl", "etcdctl", "ping")
    assert {rule.cause, *rule.explains} <= ALL_CAUSES.keys()
    assert find_all(healthy) == ()


def test_missing_facts_give_no_finding():
    assert find_all(Survey()) == ()
    assert find_all(Survey((SurveyedMember("pd0", Role.PD), SurveyedMember("tikv0")))) == ()


def test_rules_see_the_last_of_many_stores():
    assert found(survey(page=f"{metrics.THROTTLED_FLOW} 9", size=200)) == [("write-stall", "tikv199")]
    assert found(survey(page=THROTTLED, size=200, traffic=traffic(200))) == [("hot-region", "tikv199")]


def test_a_cause_replaces_only_the_symptoms_of_its_own_member():
    causes = (failed("store-disconnected", "tikv3"), failed("store-down", "tikv0"))
    assert found(survey({"slow_score": 99}, check_causes=causes)) == [("store-down", "tikv0"), ("slow-disk", "tikv3")]


def test_a_member_that_is_down_is_not_hidden_by_other_findings():
    down, full = failed("store-down", "tikv0", "tikv3"), f"{metrics.ETCD_QUOTA} 100\n{metrics.ETCD_SIZE} 99"
    assert found(survey({"slow_score": 99}, pd_page=full, check_causes=(down,)))[0] == ("store-down", "tikv0", "tikv3")


def test_other_signs_of_the_same_causes():
    assert found(survey(page=f"{metrics.DISCARD_RATIO} 5")) == [("write-stall", "tikv3")]


@pytest.mark.parametrize(
    ("page", "cause"),
    [
        (f"{metrics.ENGINE_STALL} 900000", "write-stall"),
        (f"{metrics.ENGINE_STALL} 1", None),
        (f'{metrics.LOCK_QUEUE}{{type="waiters"}} 500\n{metrics.LOCK_QUEUE}{{type="keys"}} 400', None),
        (
            f'{metrics.THREAD_CPU}{{name="apply_0"}} 1.9\n{metrics.THREAD_CPU}{{name="apply_low_0"}} 0',
            "store-overloaded",
        ),
        (took(metrics.COMMAND_LATENCY, 1, labels='{type="raw_get"}'), "slow-requests"),
        (took(metrics.COMMAND_LATENCY, 1, labels='{type="scan"}'), None),
        (took(metrics.COPROCESSOR_WAIT, 1, labels='{req="select",type="all"}'), "store-overloaded"),
        (took(metrics.LATCH_WAIT, 2, labels='{type="prewrite"}'), "hot-key"),
        (f'{metrics.THREAD_CPU}{{name="raftstore_1_0"}} 1.9', "store-overloaded"),
        (f'{metrics.THREAD_CPU}{{name="raftstore_1_0"}} 1.9\n{metrics.THREAD_CPU}{{name="raftstore_1_1"}} 0.2', None),
    ],
)
def test_signs_of_overload(page, cause):
    assert [finding.cause for finding in find_all(survey(page=page))] == ([cause] if cause else [])


def test_locks_that_are_about_to_expire_are_no_sign_of_a_live_client():
    assert not describe_transaction(73, [95, 95]).is_renewed


def test_paused_checkers():
    assert found(survey(paused_checkers=("rule", "merge"), small_regions=50)) == [("repair-off",), ("merge-off",)]


def test_deliberate_layouts_give_no_finding():
    distant = survey({"leaders": 0}, member={"round_trips_s": {"tikv0": 0.3, "tikv1": 0.3}})
    assert found(distant) == [("link-slow", "tikv3")]
    assert (
        found(replace(distant, placement_rules=({"role": "follower", "label_constraints": [{"key": "zone"}]},))) == []
    )
    assert found(survey(zones="aabc", placement_rules=({"location_labels": ["zone"]},))) == []
    assert found(survey(FILLING, f'{metrics.ESTIMATED_KEYS}{{cf="write"}} 0', gc_age_s=math.inf)) == []


def test_risks_that_affect_no_client_yet_are_warnings():
    lone_lock = survey(transactions=(describe_transaction(300, [315]),))
    for surveyed in (locked(55, True), lone_lock, survey(page=f'{metrics.LEVEL_FILES}{{level="0"}} 18')):
        assert [finding.severity for finding in find_all(surveyed)] == [Severity.WARNING]


def test_a_restart_excuses_only_its_own_member_and_symptoms():
    def during_restart(*cause):
        down = {"restart": RestartState.DOWN}
        return found(survey({"is_evicted": True}, member=down, check_causes=(failed(*cause),)))

    assert during_restart("store-down", "tikv3") == []
    assert during_restart("store-down", "tikv0") == [("store-down", "tikv0")]
    assert during_restart("bad-config", "tikv3") == [("bad-config", "tikv3")]


@pytest.mark.parametrize(
    ("cause", "is_excused"),
    [("slow-start", True), ("replica-behind", True), ("not-serving", False), ("link-cut", False)],
)
def test_a_recent_start_excuses_only_starting_and_catching_up(cause, is_excused):
    surveyed = survey(member={"restart": RestartState.JUST_STARTED}, check_causes=(failed(cause, "tikv3"),))
    assert found(surveyed) == ([] if is_excused else [(cause, "tikv3")])


def test_a_busy_machine_is_no_finding_while_it_only_slows_a_restart():
    starved = {"check_causes": (failed("cpu-starved", "tikv3"),)}
    assert found(survey(**starved)) == [("cpu-starved", "tikv3")]
    assert found(survey(member={"restart": RestartState.REJOINING}, **starved)) == []


def test_a_store_does_not_explain_a_failure_of_pd():
    surveyed = survey({"slow_score": 99}, failed_check="timestamps", check_causes=(failed("pd-no-leader"),))
    assert found(surveyed) == [("pd-no-leader",), ("slow-disk", "tikv3")]


@pytest.mark.parametrize("name", sorted(CASES.keys() - {"host_down"}))
def test_evidence_commands_pass_the_certificates(name):
    faulty, paths = CASES[name][0], ("/my certs/ca", "/cert", "/key")
    (finding,) = find_all(replace(faulty, members=tuple(replace(one, tls_paths=paths) for one in faulty.members)))
    assert set(paths) <= set(shlex.split(finding.evidence, comments=True))


def test_a_warning_never_replaces_a_failed_check():
    findings = find_all(survey({"slow_score": 99, "leaders": 0}, check_causes=(failed("not-serving", "tikv3"),)))
    assert [finding.severity for finding in findings] == [Severity.CRITICAL, Severity.WARNING]


@pytest.mark.parametrize("is_tidb", [False, True])
def test_run_gc_is_not_recommended_for_tidb(is_tidb):
    (finding,) = find_all(survey(FILLING, gc_age_s=math.inf, is_tidb=is_tidb))
    assert ("run-gc" in finding.fix) != is_tidb


def test_text_from_the_cluster_stays_one_word_in_a_command():
    (finding,) = find_all(host(rejected_store_id=99, other_data_dirs=("old; reboot",)))
    assert shlex.split(re.findall("`(.+?)`", finding.fix)[0])[-1] == "path=old; reboot"


def test_location_labels_are_suggested_from_the_widest_to_the_narrowest():
    stores = [
        SurveyedMember(f"tikv{n}", store=StoreRecord(n, "Up", {"host": f"{n}", "zone": f"{n % 3}"})) for n in range(6)
    ]
    assert "value=zone,host" in find_all(Survey(tuple(stores), settings=SETTINGS))[0].fix


@pytest.mark.parametrize(("fast", "is_suspect"), [(9, False), (8, True)])
def test_only_a_store_with_a_slow_past_is_scraped_twice(fast, is_suspect):
    name = metrics.APPEND_LOG
    page = f'# TYPE other gauge\nother 1\n# TYPE {name} histogram\n{name}_bucket{{le="0.08"}} {fast}\n{name}_count 9\n'
    samples = parse_metrics(metrics.select_relevant_lines(page.encode()))
    assert samples.keys() == {f"{name}_bucket", f"{name}_count"}
    assert metrics.has_ever_struggled(samples) == is_suspect


def test_the_series_of_a_histogram_are_added_up():
    name, lines = metrics.COMMAND_LATENCY, []
    for kind, fast in (("get", 9), ("raw_get", 9), ("scan", 0)):
        buckets = {"0.032": 0, "0.064": fast, "0.128": 9}
        lines += [f'{name}_bucket{{type="{kind}",le="{bound}"}} {count}' for bound, count in buckets.items()]
        lines.append(took(name, 0.05, 9, f'{{type="{kind}"}}'))
    page = "\n".join((f"# HELP {name} The # of seconds.", f"# TYPE {name} histogram", *lines, "# TYPE other gauge"))
    read = window(metrics.select_relevant_lines(page.encode()))
    assert (read.count(name), read.mean_s(name)) == (18, pytest.approx(0.05))
    assert not metrics.has_ever_struggled(read.after)


@pytest.mark.parametrize(("voter_counts", "is_replaced"), [((), True), ((3, 5), True), ((1, 3), False)])
def test_a_store_is_not_replaced_if_a_placement_rule_may_leave_no_other_copy(voter_counts, is_replaced):
    (finding,) = find_all(replace(host(rejected_store_id=99), voter_counts=voter_counts))
    assert ("drillyard replace" in finding.fix) == is_replaced


@pytest.mark.parametrize(
    ("age_s", "page", "is_reported"),
    [
        (40, "", False),
        (700, "", True),
        (40, prewrites(60), False),
        (40, f'{metrics.LOCK_QUEUE}{{type="waiters"}} 500', True),
    ],
)
def test_a_large_transaction_is_routine_under_tidb_unless_it_blocks_others(age_s, page, is_reported):
    surveyed = survey(page=page, transactions=(SurveyedTransaction(age_s, age_s + 15, True),), is_tidb=True)
    assert (("long-transaction",) in found(surveyed)) == is_reported


def test_placement_rules_count_even_if_the_health_checks_did_not_read_them():
    rules = ({"id": "scratch", "role": "voter", "count": 1},)
    (finding,) = find_all(replace(host(rejected_store_id=99), placement_rules=rules))
    assert "drillyard replace" not in finding.fix
