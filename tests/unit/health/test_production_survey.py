"""Surveys of a cluster that is shaped like production: TiDB, TiFlash, a long GC life time and unequal hosts.

The responses are constructed from the servers' sources. Each version lacks the metrics that its source lacks.
"""

import asyncio
import shlex
from collections import Counter

import pytest

from drillyard.health.findings import metrics
from drillyard.health.findings.coverage import find_unchecked
from drillyard.health.findings.finding import Severity
from drillyard.health.findings.rules import find_all
from drillyard.health.findings.survey import Survey, SurveyedJob, SurveyedMember, SurveyedTransaction
from drillyard.model.topology import Role
from drillyard.operations.survey import collect
from drillyard.wire import keys
from tests.support.surveys import BALANCERS, FILLING, found, prewrites, survey, took, window

NOW, HOUR, GIB = 1_800_000_000, 3600, 1 << 30
VERSIONS = ("6.5.12", "7.5.7", "8.5.5")
CORES = {1: 16, 2: 16, 3: 32, 4: 16, 5: 16, 6: 32}
TIFLASH = 90


def timestamp(age_s):
    return (NOW - age_s) * 1000 << 18


def page(**families):
    lines = (
        f"# TYPE {name} gauge\n" + "".join(f"{name}{series}\n" for series in samples)
        for name, samples in families.items()
    )
    return metrics.select_relevant_lines("".join(lines).encode())


class Production:
    """A `SurveySource`. Six stores in three zones are 65% full, and a changefeed is two hours behind."""

    def __init__(self, version, *, memory=0.7, tiflash_free="900GiB", largest_mib=150, pd_fsync_s=0.002):
        self.version, self.memory, self.tiflash_free = version, memory, tiflash_free
        self.largest_mib, self.pd_fsync_s, self.scrapes = largest_mib, pd_fsync_s, Counter()

    def now(self):
        return NOW

    def _store(self, number, labels, free="700GiB"):
        meta = {"id": number, "address": f"s{number}:20160", "state_name": "Up", "version": self.version}
        meta |= {"last_heartbeat": NOW * 10**9, "start_timestamp": NOW - 90 * 24 * HOUR}
        count = {16: 9000, 32: 18_000, None: 400}[CORES.get(number)]  # the larger hosts have twice the weight
        status = {"capacity": "2TiB", "available": free, "used_size": "1.2TiB", "region_count": count}
        status |= {"leader_count": count // 3, "leader_score": 3000, "region_score": 9000}
        return {"store": meta | {"labels": [{"key": k, "value": v} for k, v in labels.items()]}, "status": status}

    async def pd_get(self, path):
        stores = [self._store(n, {"zone": f"z{n % 3}", "host": f"h{n}"}) for n in CORES]
        feed = {"service_id": "ticdc-default", "safe_point": timestamp(2 * HOUR), "expired_at": NOW + HOUR}
        replication = {"max-replicas": 3, "location-labels": "zone,host", "enable-placement-rules": "true"}
        answers = {
            "/stores": {"stores": [*stores, self._store(TIFLASH, {"engine": "tiflash"}, self.tiflash_free)]},
            "/config": {"replication": replication, "schedule": {"enable-make-up-replica": "false"}},
            "/schedulers": [] if "paused" in path else list(BALANCERS),
            "/gc/safepoint": {"gc_safe_point": timestamp(24 * HOUR + 300), "service_gc_safe_points": [feed]},
            "/regions/check/oversized-region": {"regions": [{"id": 7, "approximate_size": self.largest_mib}]},
            "/members": {"members": []},
            "/config/rules/group/pd": [],
        }
        return {"paused": False} if path.startswith("/checker") else answers[path.partition("?")[0]]

    async def metrics(self, member):
        self.scrapes[member] += 1
        quota = metrics.PD_MEMORY_QUOTA if member == "pd" else metrics.MEMORY_QUOTA
        families = {metrics.MEMORY: [f" {self.memory * 64 * GIB}"]}
        families |= {quota: [f" {64 * GIB}"]} if self.version.startswith("8") else {}
        if member == "pd":
            count = self.scrapes[member]
            fast = f'_bucket{{le="0.128"}} {count * (self.pd_fsync_s < 0.128)}'
            families[metrics.WAL_FSYNC] = [fast, f"_sum {count * self.pd_fsync_s}", f"_count {count}"]
            families |= {metrics.IS_ETCD_LEADER: [" 1"], metrics.REGION_STATUS: ['{type="oversized-region-count"} 1']}
        return page(**families), 0.0

    async def settings(self, member):
        cores = CORES.get(int(member[1:])) if member != "pd" else 8
        return {
            "server.grpc-raft-conn-num": cores // 8 if self.version == "8.5.5" else 1,
            "server.grpc-concurrency": cores // 4,
            "readpool.unified.max-thread-count": cores * 8 // 10,
            "storage.block-cache.capacity": f"{cores * 2}GiB",
            "coprocessor.region-max-size": "144MiB",
        }

    async def temporary_settings(self):
        return {}

    async def region_label_rules(self):
        return [{"id": "schema/shop/orders", "labels": [{"key": "merge_option", "value": "deny"}]}]

    async def round_trips(self, member, peers):
        return dict.fromkeys(("clients", *peers), 0.002)

    async def timestamps_ahead_s(self, leader):
        return 0

    async def transactions(self, regions):
        return (SurveyedTransaction(120, 135, is_renewed=True),)

    async def jobs(self):
        return ()


@pytest.fixture(autouse=True)
def _short_windows(monkeypatch):
    monkeypatch.setattr(collect, "WINDOW_S", 0.01)


def take(source):
    members = (SurveyedMember("pd", Role.PD), *(SurveyedMember(f"s{n}", address=f"s{n}:20160") for n in CORES))
    known = Survey(members, have_checks_passed=True, is_attached=True, is_tidb=True)
    return asyncio.run(collect.take_survey(source, known))


@pytest.mark.parametrize("version", VERSIONS)
def test_a_healthy_cluster_gives_no_finding(version):
    source = Production(version)
    assert find_all(take(source)) == ()
    assert set(source.scrapes.values()) == {1}


@pytest.mark.parametrize("version", VERSIONS)
@pytest.mark.parametrize(
    ("change", "expected"),
    [
        ({"tiflash_free": "100GiB"}, ("low-space", "tiflash-90")),
        ({"largest_mib": 5000}, ("region-oversized",)),
        ({"pd_fsync_s": 0.6}, ("slow-disk", "pd")),
    ],
)
def test_a_problem_gives_one_warning(version, change, expected):
    (finding,) = find_all(take(Production(version, **change)))
    assert (finding.cause, *finding.subjects, finding.severity) == (*expected, Severity.WARNING)


@pytest.mark.parametrize("version", VERSIONS)
def test_full_memory_is_either_found_or_listed_as_not_checked(version):
    surveyed = take(Production(version, memory=0.99))
    reported, unchecked = (
        {name for one in results if one.cause == "near-limit" for name in one.subjects}
        for results in (find_all(surveyed), find_unchecked(surveyed))
    )
    everyone = {member.name for member in surveyed.members}
    assert (reported, unchecked) == ((everyone, set()) if version == "8.5.5" else (set(), everyone))


@pytest.mark.parametrize(
    ("name", "threads", "busy", "settings", "pool"),
    [
        ("unified_read_pool", 16, 12, {}, "read pool"),
        ("unified_read_pool", 8, 6, {}, "read pool"),
        ("unified_read_pool", 4, 4, {}, "read pool"),
        ("unified_read_pool", 16, 2, {"readpool.unified.max-thread-count": 2}, "read pool"),
        ("unified_read_pool", 16, 12, {"readpool.unified.max-thread-count": 16}, None),
        ("sched_worker_pool", 16, 8, {}, "scheduler pool"),
        ("sched_worker_pool", 16, 4, {}, None),
        ("sched_worker_priority", 4, 4, {}, "scheduler pool"),
    ],
)
def test_a_pool_is_measured_against_its_configured_size(name, threads, busy, settings, pool):
    text = "\n".join(f'{metrics.THREAD_CPU}{{name="{name}_{n}"}} {2 * (n < busy)}' for n in range(threads))
    findings = find_all(survey(page=text, member={"settings": settings}))
    assert [(one.cause, f"saturated {pool}" in one.measured) for one in findings] == [
        ("store-overloaded", True)
    ] * bool(pool)


def test_reads_that_wait_for_a_thread_cause_a_second_scrape_and_a_finding():
    def waits(pool):
        return window(took(metrics.POOL_WAIT, 1, labels=f'{{name="{pool}"}}'))

    assert metrics.has_ever_struggled(waits("unified-read-pool").after)
    assert not metrics.has_ever_struggled(waits("background").after)
    (finding,) = find_all(survey(page=took(metrics.POOL_WAIT, 1, labels='{name="unified-read-pool"}')))
    assert ("read pool" in finding.measured, "hot read" in finding.fix) == (True, True)


@pytest.mark.parametrize(
    ("gc_age_h", "feed_age_h", "expected"),
    [
        (24.1, 2, []),
        (24.1, 24, [("safe-point-held", "feed")]),
        (72, 2, [("gc-off",)]),
        (3, 3, [("safe-point-held", "feed")]),
    ],
)
def test_only_the_oldest_safe_point_blocks_gc(gc_age_h, feed_age_h, expected):
    ages = {"gc_age_s": gc_age_h * HOUR, "safe_point_ages_s": {"feed": feed_age_h * HOUR}}
    assert found(survey(FILLING, is_tidb=True, **ages)) == expected


@pytest.mark.parametrize(
    ("surveyed", "severity"),
    [
        (survey(page=prewrites(60)), Severity.WARNING),  # these may be duplicate keys
        (survey(page=prewrites(60), jobs=(SurveyedJob("orders", 1, 9, "write conflict"),)), Severity.CRITICAL),
        (survey({"slow_score": 92}), Severity.WARNING),  # the score lingers after a burst
        (survey({"slow_score": 92}, took(metrics.APPEND_LOG, 0.6)), Severity.CRITICAL),
        (survey(pd_page=took(metrics.WAL_FSYNC, 0.6, 1)), None),
        (survey(pd_page=took(metrics.WAL_FSYNC, 0.6, 2)), Severity.WARNING),
        (survey(pd_page=took(metrics.WAL_FSYNC, 2, 1)), Severity.CRITICAL),
    ],
)
def test_one_sign_alone_is_not_critical(surveyed, severity):
    assert [finding.severity for finding in find_all(surveyed)] == ([severity] if severity else [])


def test_the_lock_command_starts_at_a_locked_row_on_its_own_store():
    key = keys.encode(b"t\x80\0\0\0\0\0\0\x68_r\x80\0\0\0\0\0\0'")
    locked = SurveyedTransaction(40, 600, is_renewed=False, key=key, store_id=4)
    (finding,) = find_all(survey(member={"address": "s4:20160"}, transactions=(locked,)))
    words = shlex.split(finding.evidence)
    start = words[words.index("--from") + 1].encode().decode("unicode_escape").encode("latin-1")
    assert (words[2], start) == ("s4:20160", b"z" + key)


@pytest.mark.parametrize(("rate", "is_advised"), [("10GiB", False), ("0KiB", False), ("100MiB", True)])
def test_the_compaction_rate_is_blamed_only_if_it_was_lowered(rate, is_advised):
    stalled = survey(page=f"{metrics.THROTTLED_FLOW} 9", member={"settings": {"rocksdb.rate-bytes-per-sec": rate}})
    assert ("rate-bytes-per-sec" in find_all(stalled)[0].fix) == is_advised
