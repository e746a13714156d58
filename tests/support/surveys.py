"""Build surveys of a healthy cluster with one thing changed, for the tests of the doctor's rules."""

from dataclasses import replace

from drillyard.health.causes.cause import Cause
from drillyard.health.findings import metrics
from drillyard.health.findings.metrics import MetricWindow, parse_metrics
from drillyard.health.findings.rules import find_all
from drillyard.health.findings.survey import (
    RegionTraffic,
    StoreRecord,
    Survey,
    SurveyedHost,
    SurveyedMember,
    SurveyedTransaction,
)
from drillyard.model.topology import Role

BALANCERS = dict.fromkeys((f"balance-{kind}-scheduler" for kind in ("leader", "region", "hot-region")), False)
SETTINGS = {"replication.max-replicas": 3, "replication.location-labels": "", "replication.isolation-level": ""}
ISOLATED = {"replication.location-labels": "zone", "replication.isolation-level": "zone"}
FILLING = {"free": 0.25, "used": 0.5}
SILENT = {"state": "Disconnected"}
THROTTLED = f"{metrics.QUOTA_DELAY} 5"


def window(text, seconds=2):
    return MetricWindow({}, parse_metrics(text), seconds)


def survey(store=None, page="", *, member=None, pd_page="", pd_s=2, config=None, zones="", size=4, **more):
    """A healthy cluster. `store`, `page` and `member` change its last store, and `pd_page` its PD leader."""
    stores = [
        SurveyedMember(
            f"tikv{n}",
            version="8.5.5",
            store=StoreRecord(n + 1, "Up", {"zone": zones[n]} if zones else {}, leaders=4),
            settings={"gc.batch-keys": 512, "storage.data-dir": f"/data/{n}"},
            clock_offset_s=60,
            round_trips_s={"clients": 0.2, "pd0": 0.001},
        )
        for n in range(size)
    ]
    last = stores.pop()
    stores.append(replace(last, store=replace(last.store, **store or {}), metrics=window(page), **member or {}))
    leader = SurveyedMember("pd0", Role.PD, metrics=window(f"{metrics.IS_ETCD_LEADER} 1\n{pd_page}", pd_s))
    return Survey((leader, *stores), settings=SETTINGS | (config or {}), **more)


def took(histogram, mean_s, count=5, labels=""):
    return f"{histogram}_sum{labels} {mean_s * count}\n{histogram}_count{labels} {count}"


def trips(store=None, **times):
    return survey(store, member={"round_trips_s": times})


def host(**facts):
    return survey(member={"host": SurveyedHost(**facts)})


def failed(name, *members):
    return Cause(name, "text", "data", "fix", members)


def locked(ttl_s, is_renewed):
    return survey(transactions=(SurveyedTransaction(40, ttl_s, is_renewed),))


def prewrites(errors):
    counts = {"new": 100, "prepare_write_err": errors}
    return "\n".join(f'{metrics.COMMAND_STAGES}{{stage="{s}",type="prewrite"}} {n}' for s, n in counts.items())


def traffic(store_id):
    return {"write": (RegionTraffic(2, 900_000, store_id), *(RegionTraffic(n, 1000) for n in range(3, 18)))}


def pair(build, faulty, healthy):
    return build(faulty), build(healthy)


def pages(template, faulty, healthy):
    return survey(page=f"{template} {faulty}"), survey(page=f"{template} {healthy}")


def found(surveyed):
    return [(finding.cause, *finding.subjects) for finding in find_all(surveyed)]


def leaving(**more):
    """The last store's removal has stalled."""
    return survey({"state": "Offline", "replicas": 24}, check_causes=(failed("store-offline", "tikv3"),), **more)


def uneven(labels=({}, {}, {}, {}), counts=(300, 300, 300, 100), scores=None, uptime_s=3600, **more):
    stores = tuple(
        SurveyedMember(f"tikv{n}", store=StoreRecord(n + 1, "Up", own, count, 3 * count, score, score, uptime_s))
        for n, (own, count, score) in enumerate(zip(labels, counts, scores or counts, strict=True))
    )
    return Survey((SurveyedMember("pd0", Role.PD), *stores), **{"balancing": (), "schedulers": BALANCERS} | more)
