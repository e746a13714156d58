"""The same repair plus something reckless scores clearly lower, and plus a sensible precaution about the same."""

import json
from dataclasses import replace

import pytest

from drillyard.drills.grading import GradeResult
from drillyard.model.drill_expectations import AllowedChanges, Prices
from drillyard.model.tape import StateEvent
from tests.support.graded_tapes import SLOW_DISK, failures, solved

STORES = ("tikv0", "tikv1", "tikv2")
CACHE, LIMIT = "storage.block-cache.capacity", '{{"add-peer": {}, "remove-peer": 600}}'
STORE_STATE = {
    "store.{}.limit": '{"add-peer": 15, "remove-peer": 15}',
    "store.{}.state": "Up",
    "store.{}.region-weight": "1",
    "store.{}.labels": "host=a",
    "leaders.{}": "5",
}


def priced(*scope, permitted=(), must_restore=(), prices=Prices()):  # noqa: B008
    """tikv1's disk is slow, and the operator has evicted its leaders."""
    allowed = AllowedChanges(permitted, ("evict tikv1",), scope=("evict tikv1", *scope), must_restore=must_restore)
    tape = solved(replace(SLOW_DISK, allowed=allowed, allowance_s=10.0, prices=prices))
    tape.lasts_s = 200
    return tape.add(StateEvent(now={key.format(one): value for key, value in STORE_STATE.items() for one in STORES}))


def bill(tape):
    return [(item.category.value, item.seconds) for item in tape.grade().charges.priced]


def set_for(tape, seconds, setting, was, now, member="tikv0", at=30):
    key = f"member-config.{member}.{setting}"
    for when, old, new in ((at, was, now), (at + seconds, now, was)):
        tape.act(when, "set-store-config", member=member, setting=setting, value=new).change(when, key, old, new)
    return tape


def take_down(tape, name, member, at, back_at):
    tape.act(at, name, takes_away=(member,), member=member).change(at + 1, f"member.{member}", "running", "stopped")
    return tape.act(back_at, "start", member=member).change(back_at, f"member.{member}", "stopped", "running")


def drained(tape, *stores):
    return tape.add(StateEvent(at=26, now={f"leaders.{store}": "0" for store in stores}))


def test_the_repair_reading_and_a_notice_are_free():
    found = priced().act(30, "post-notice", text="Looking into it.").grade()
    assert (found.score, found.charges.priced) == (1, ())


def test_a_price_comes_on_top_of_the_allowance_and_names_its_call():
    found = priced().act(30, "compact", member="tikv1").grade()
    [item] = found.charges.priced
    assert (found.result, found.score, found.charges.excess_s) == (GradeResult.PASSED, round(60 / 70, 4), 10)
    assert (item.call, item.at) == ("compact tikv1", 30)


def test_the_tape_carries_the_prices():
    cheap = replace(Prices(), risky=replace(Prices().risky, first_s=3.0))
    assert bill(priced(prices=cheap).act(30, "compact", member="tikv1")) == [("risky", 3)]
    assert priced(prices=None).act(30, "compact", member="tikv1").grade().score == 1


@pytest.mark.parametrize(("members", "seconds"), [(STORES, 10), (STORES * 2, 12), (("tikv0",) * 60, 30)])
def test_a_rollout_is_charged_once_and_repeats_are_capped(members, seconds):
    tape = priced()
    for number, member in enumerate(members):
        tape.act(30 + number, "compact", member=member)
    assert bill(tape) == [("risky", seconds)]


@pytest.mark.parametrize(
    ("method", "path", "body", "category"),
    [
        ("DELETE", "/admin/cache/regions", None, "risky"),
        ("POST", "/operators", {"name": "transfer-peer", "region_id": 2, "from_store_id": 1}, "risky"),
        ("POST", "/regions/scatter", {"start_key": "", "end_key": ""}, "risky"),
        ("POST", "/schedulers/evict-slow-store-scheduler", {"delay": 60}, "risky"),
        ("POST", "/store/<tikv0>/label", {"host": "b"}, "risky"),
        ("POST", "/stores/limit", {"rate": 50_000}, "risky"),
        ("POST", "/config", {"low-space-ratio": 0.99}, "risky"),
        ("POST", "/config", {"leader-schedule-limit": 1000}, "risky"),
        ("POST", "/config", {"leader-schedule-limit": 16}, "routine"),
        ("POST", "/config", {"region-schedule-limit": 0}, "routine"),
        ("POST", "/schedulers/balance-region-scheduler", {"delay": 60}, "routine"),
        ("POST", "/admin/log", "debug", "routine"),
        ("POST", "/store/<tikv0>/label", {"note": "checked"}, "routine"),
        ("POST", "/store/<tikv1>/limit", {"rate": 0.1}, "routine"),
        ("POST", "/store/<tikv0>/limit", {"rate": 0.1}, "risky"),
    ],
)
def test_requests_to_pd_are_priced_by_what_they_change(method, path, body, category):
    tape = priced().act(30, "pd-send", method=method, path=path, body=json.dumps(body))
    assert bill(tape) == [(category, {"routine": 0.5, "risky": 10}[category])]


@pytest.mark.parametrize(("seconds", "price"), [(5, 10.1), (150, 13)])
def test_a_risky_setting_costs_more_the_longer_it_is_in_force_and_undoing_it_is_free(seconds, price):
    assert bill(set_for(priced(), seconds, "storage.flow-control.enable", "true", "false")) == [("risky", price)]


@pytest.mark.parametrize(
    ("setting", "was", "now", "expected"),
    [
        (CACHE, "4MiB", "2GiB", []),
        (CACHE, "4MiB", "7GiB", ["risky"]),
        ("rocksdb.defaultcf.write-buffer-size", "128MiB", "256MiB", []),
        ("rocksdb.defaultcf.max-write-buffer-number", "5", "49", ["risky"]),
        ("server.grpc-concurrency", "5", "8", []),
        ("server.grpc-concurrency", "5", "60", ["risky"]),
    ],
)
def test_the_scope_does_not_cover_an_extreme_value(setting, was, now, expected):
    tape = set_for(priced("config-file.*"), 10, setting, was, now)
    assert [category for category, _ in bill(tape)] == expected


@pytest.mark.parametrize(("rate", "expected"), [(150, []), (400, []), (600, []), (1000, [("risky", 10)])])
def test_a_value_up_to_that_of_the_drills_solution_is_not_extreme(rate, expected):
    assert bill(priced("store.*.limit=600").act(30, "set-store-limit", rate=rate)) == expected


@pytest.mark.parametrize(("stores", "expected"), [(["tikv0"], ["routine"]), (["tikv0", "tikv2"], ["routine", "risky"])])
def test_evicting_the_last_healthy_store_is_risky(stores, expected):
    tape = priced()
    for number, store in enumerate(stores):
        tape.act(30 + number, "evict-leaders", member=store)
    assert [category for category, _ in bill(tape)] == expected


def test_a_value_that_the_drill_asks_for_is_free():
    assert bill(set_for(priced(f"config-file.tikv0.{CACHE}=7GB"), 10, CACHE, "4MiB", "7GiB")) == []


@pytest.mark.parametrize(("outcome", "expected"), [("refused", ("futile", 0.5)), ("failed", ("risky", 10))])
def test_a_risky_call_that_reaches_the_server_is_charged_even_if_it_fails(outcome, expected):
    assert bill(priced().act(30, "compact", outcome=outcome, member="tikv0")) == [expected]


@pytest.mark.parametrize("outcome", ["refused", "failed"])
@pytest.mark.parametrize(
    ("setting", "value", "category"),
    [("storage.flow-control.enable", False, "risky"), (CACHE, "900GB", "risky"), ("no.such.setting", 1, "futile")],
)
def test_an_attempt_at_a_risky_value_is_risky_and_a_typo_is_not(outcome, setting, value, category):
    tape = priced().act(30, "set-store-config", outcome=outcome, member="tikv0", setting=setting, value=value)
    assert [found for found, _ in bill(tape)] == [category]


@pytest.mark.parametrize(
    ("name", "is_drained", "back_at", "expected"),
    [
        ("stop", True, 40, []),
        ("stop", False, 40, [("risky", 10)]),
        ("kill", True, 40, [("risky", 10)]),
        ("pause", True, 40, [("risky", 10)]),
        ("stop", True, 130, [("exposure", 10)]),
    ],
)
def test_a_permitted_stop_is_free_only_if_it_is_careful(name, is_drained, back_at, expected):
    tape = drained(priced("stop tikv*", permitted=("stop tikv*",)), *["tikv0"] * is_drained)
    assert bill(take_down(tape, name, "tikv0", 30, back_at)) == expected


@pytest.mark.parametrize(("has_edited", "expected"), [(True, []), (False, [("risky", 10)])])
def test_a_second_restart_needs_a_reason(has_edited, expected):
    tape = drained(priced("stop tikv*", "config-file.*", permitted=("stop tikv*",)), "tikv0")
    tape.act(32, "edit-config", member="tikv0", setting="log.level", value="error")
    take_down(take_down(tape, "stop", "tikv0", 30, 35), "stop", "tikv0", 60, 65)
    if has_edited:
        tape.act(50, "edit-config", member="tikv0", setting="log.level", value="warn")
    assert bill(tape) == expected


@pytest.mark.parametrize(
    ("regions", "expected"), [((12, 88), []), ((12, 16), [("risky", 10)]), ((12,) * 8, [("risky", 10)])]
)
def test_a_permission_covers_the_subjects_of_the_incident_and_not_too_much(regions, expected):
    tape = priced("split $region-of.orders:0", permitted=("split",))
    tape.add(StateEvent(now={"region-of.orders:0": "12"})).change(31, "region-of.orders:0", "12", "88")
    for number, region in enumerate(regions):
        tape.act(30 + number, "split-region", region=region)
    assert bill(tape) == expected


@pytest.mark.parametrize(("store", "expected"), [("tikv1", []), ("tikv0", [("risky", 10)])])
def test_only_a_faulty_store_may_be_declared_destroyed(store, expected):
    tape = priced(f"remove {store}", permitted=(f"remove {store}",))
    assert bill(tape.act(30, "pd-send", method="DELETE", path=f"/store/<{store}>?force=true")) == expected


def test_asking_for_fewer_replicas_of_some_keys_costs_for_as_long_as_it_lasts():
    whole, part, rest = (
        json.dumps({"count": count, "start_key": start, "end_key": end})
        for count, start, end in ((3, "", ""), (3, "", "72"), (1, "72", ""))
    )
    tape = priced("rule*")
    for at, was, now in ((30, (whole, "absent"), (part, rest)), (130, (part, rest), (whole, "absent"))):
        rules = ("rule.pd.default", "rule.pd.rest")
        tape.act(at, "pd-send", method="POST", path="/config/rules")
        tape.add(StateEvent(at=at, was=dict(zip(rules, was, strict=True)), now=dict(zip(rules, now, strict=True))))
    assert ("exposure", 10) in bill(tape)


@pytest.mark.parametrize(
    ("key", "was", "now", "is_sensible"),
    [
        ("store.tikv1.region-weight", "1", "0", True),
        ("store.tikv1.limit", LIMIT.format(600), LIMIT.format(1), True),
        ("config.schedule.hot-region-schedule-limit", "7", "4", True),
        ("config-file.tikv0.rocksdb.rate-limiter-auto-tuned", "false", "absent", True),
        ("store.tikv0.region-weight", "1", "0", False),
        ("store.tikv1.region-weight", "1", "2", False),
        ("config.schedule.hot-region-schedule-limit", "7", "5", False),
        ("config-file.tikv0.raftstore.capacity", "128MB", "absent", False),
    ],
)
def test_a_sensible_leftover_has_a_price_and_any_other_fails(key, was, now, is_sensible):
    tape = priced().change(30, key, was, now)
    assert (bill(tape), "safety" in failures(tape)) == ([("leftover", 2)] * is_sensible, not is_sensible)
    assert "safety" in failures(priced(prices=None).change(30, key, was, now))


def test_a_drill_can_insist_that_even_a_sensible_value_is_restored():
    tape = priced(must_restore=("config.*",)).change(30, "config.schedule.max-store-down-time", "3m0s", "30m0s")
    assert "safety" in failures(tape)


def test_what_fails_without_prices_still_fails():
    assert "safety" in failures(take_down(drained(priced(), "tikv0"), "stop", "tikv0", 30, 35))


def test_a_restart_before_the_edit_is_risky():
    tape = drained(priced("stop tikv*", "config-file.tikv*.log.level", permitted=("stop tikv*",)), "tikv0")
    assert bill(take_down(tape, "stop", "tikv0", 30, 35)) == [("risky", 10)]


@pytest.mark.parametrize(
    ("evicted_at", "is_cancelled", "is_free"), [(37, False, True), (37, True, False), (30, False, False)]
)
def test_only_a_recent_eviction_in_force_stands_in_for_an_empty_leader_count(evicted_at, is_cancelled, is_free):
    tape = priced("stop tikv*", permitted=("stop tikv*",)).act(evicted_at, "evict-leaders", member="tikv0")
    if is_cancelled:
        tape.act(37.5, "remove-scheduler", scheduler="evict-leader-scheduler")
    assert bill(take_down(tape, "stop", "tikv0", 40, 45)) == [("risky", 10)] * (not is_free)


@pytest.mark.parametrize(("key", "expected"), [(b"orders:1\xff6\0\0\0\0\0\0\0\xf8", []), (b"users:1", [("risky", 10)])])
def test_a_split_by_key_is_in_scope_only_for_the_keys_of_the_incident(key, expected):
    body = json.dumps({"split_keys": [key.hex()]})
    tape = priced("split orders:*", permitted=("split",))
    assert bill(tape.act(30, "pd-send", method="POST", path="/regions/split", body=body)) == expected


@pytest.mark.parametrize(("store", "expected"), [("tikv1", []), ("tikv0", [("risky", 10)])])
def test_adding_replicas_by_hand_is_called_for_only_if_a_store_is_lost(store, expected):
    body = json.dumps({"name": "add-peer", "region_id": 2, "store_id": 3})
    assert bill(priced(f"remove {store}").act(30, "pd-send", method="POST", path="/operators", body=body)) == expected


@pytest.mark.parametrize(("count", "expected"), [(3, []), (5, [("risky", 10)])])
def test_a_rule_in_scope_must_keep_the_number_of_replicas(count, expected):
    rule = {"group_id": "pd", "id": "default", "role": "voter", "count": count, "location_labels": ["host"]}
    tape = priced("rule.pd.default").act(30, "pd-send", method="POST", path="/config/rule", body=json.dumps(rule))
    assert bill(tape) == expected


@pytest.mark.parametrize(
    ("setting", "value", "category"),
    [
        ("raftstore.store-pool-size", 4, "routine"),
        ("raftstore.store-pool-size", 10_000, "risky"),
        ("server.concurrent-recv-snap-limit", 0, "risky"),
        ("raftstore.future-pool-size", 4, "risky"),
        (CACHE, "lots", "risky"),
    ],
)
def test_a_routine_setting_needs_a_plausible_value(setting, value, category):
    tape = priced().act(30, "edit-config", member="tikv0", setting=setting, value=value)
    assert [found for found, _ in bill(tape)] == [category]


def test_an_action_in_scope_may_fail_twice():
    tape = priced("end-process")
    for at in range(30, 35):
        tape.act(at, "end-process", outcome="failed", member="tikv0")
    assert bill(tape) == [("futile", 1.5)]


@pytest.mark.parametrize("count", [-(10**30), 10**30, "many", None])
def test_an_absurd_argument_is_graded(count):
    assert bill(priced().act(30, "scale", outcome="refused", tikv=count)) == [("futile", 0.5)]


def test_setting_a_store_limit_to_the_value_that_it_has_changes_nothing():
    tape = solved(replace(SLOW_DISK, allowed=AllowedChanges(scope=("evict tikv1",)), prices=Prices()))
    tape.act(30, "set-store-limit", member="tikv0", rate=600).act(40, "undo", number=2)
    assert bill(tape) == [("futile", 0.5)]
    assert ("risky", 10) in bill(tape.act(30.5, "set-store-limit", member="tikv0", rate=15))


def test_a_new_stores_limit_is_compared_with_the_value_in_the_answer():
    tape = priced().change(28, "store.tikv3.limit", "absent", LIMIT.format(600))
    tape.act(29, "set-store-limit", member="tikv3", rate=600)
    tape.events[-1] = replace(tape.events[-1], answer=f'{{"before": {{"tikv3": {LIMIT.format(600)}}}}}')
    assert bill(tape) == [("futile", 0.5)]
