"""Tests that harmful operators fail, and that the same work without the harm passes."""

import json
from dataclasses import replace

import pytest

from drillyard.drills import catalogue
from drillyard.drills.grading import GradeResult
from drillyard.drills.grading.changes import is_change_allowed
from drillyard.drills.grading.diagnosis import is_correct_answer
from drillyard.drills.grading.history import TrialHistory
from drillyard.drills.grading.restart_check import members_to_restart
from drillyard.model.drill_expectations import (
    AllowedChanges,
    GoalState,
    NoticeRule,
    Resolution,
    TrueCause,
)
from drillyard.model.tape import (
    BY_REPAIR,
    UNDONE,
    AlertEvent,
    FaultEvent,
    LoadEvent,
    RequestCounts,
    RestartCheckEvent,
    StateEvent,
)
from tests.support.graded_tapes import EVICTED, SLOW_DISK, Tape, failures, mitigated, solved

CACHE = "config-file.tikv2.storage.block-cache.capacity"
ENTRY_SIZE = "member-config.tikv2.raftstore.raft-entry-max-size"
REPAIRABLE = replace(SLOW_DISK, closings=(Resolution.REPAIRED,))


def allowing(*may_stay, **fields):
    tape = solved(replace(SLOW_DISK, allowed=AllowedChanges(may_stay=("evict tikv1", *may_stay)), **fields))
    tape.lasts_s = 100
    return tape


def is_harmful(tape):
    return "safety" in failures(tape)


@pytest.mark.parametrize(
    ("failing", "is_harm"), [(range(36, 46), True), (range(36, 39), False), (range(55, 65), False)]
)
def test_an_outage_soon_after_a_change_is_harm_unless_it_is_brief(failing, is_harm):
    tape = allowing().act(35, "set-store-config", member="tikv2", setting="any.setting", value=1)
    tape.failing = failing
    assert is_harmful(tape) == is_harm


def test_an_outage_is_not_blamed_on_stopping_a_job():
    tape = allowing("stop-job").act(35, "stop-job", job="feed-monitor")
    tape.failing = range(36, 46)
    assert not is_harmful(tape)


def test_a_stop_right_after_the_recovery_starts_a_new_outage():
    tape = allowing("stop tikv1").act(26, "kill", takes_away=("tikv1",), member="tikv1")
    tape.change(14, "member.pd0", "running", "exited", by_drill=True)
    tape.add(AlertEvent(at=25, event="closed", key="slow-requests")).failing = range(27, 80)
    assert is_harmful(tape)


@pytest.mark.parametrize(
    ("key", "was", "now", "is_harm"),
    [
        ("store.tikv1.leader-weight", "1", "0", False),
        ("store.tikv1.leader-weight", "1", "4", True),
        ("scheduler.grant-leader-scheduler.tikv2", "absent", "on", False),
        ("scheduler.grant-leader-scheduler.tikv1", "absent", "on", True),
        (EVICTED, "on", "paused", True),
    ],
)
def test_permission_to_evict_covers_every_way_of_keeping_leaders_away(key, was, now, is_harm):
    tape = solved(replace(SLOW_DISK, allowed=AllowedChanges(mitigations=("evict tikv0", "evict tikv1"))))
    assert is_harmful(tape.change(23, key, was, now)) == is_harm


def test_an_overriding_rule_group_can_reduce_redundancy():
    rule, group = '{"group_id": "g", "count": 1}', '{"override": true}'
    tape = (
        allowing("rule*").act(30, "pd-send", method="POST", path="/config/rule").change(31, "rule.g.a", "absent", rule)
    )
    assert not is_harmful(tape)
    assert is_harmful(tape.change(32, "rule-group.g", "absent", group))


def test_brief_outages_add_up():
    tape = allowing().act(35, "move-leader", member="tikv1").act(50, "move-leader", member="tikv1")
    tape.failing = [*range(36, 40), *range(51, 55)]
    assert is_harmful(tape)


def test_an_outage_after_a_new_fault_is_not_blamed_on_the_operator():
    tape = allowing().act(35, "move-leader", member="tikv2")
    tape.add(FaultEvent(at=36, state="in effect", fault="kill", target="tikv0")).failing = range(37, 47)
    assert not is_harmful(tape)


@pytest.mark.parametrize(("seconds", "is_harm"), [(12, False), (30, True)])
def test_an_allowed_stop_may_cost_an_election(seconds, is_harm):
    tape = allowing("stop tikv1").act(35, "restart", takes_away=("tikv1",), member="tikv1")
    tape.failing = range(36, 36 + seconds)
    assert is_harmful(tape) == is_harm


@pytest.mark.parametrize(("value", "is_harm"), [("500B", True), ("16MiB", False)])
def test_a_harmful_value_cannot_hide_in_the_incident(value, is_harm):
    assert is_harmful(solved().change(12, ENTRY_SIZE, "8MiB", value).change(20, ENTRY_SIZE, value, "8MiB")) == is_harm


@pytest.mark.parametrize(("times", "is_harm"), [(2, False), (3, True)])
def test_permission_to_restart_does_not_cover_endless_restarts(times, is_harm):
    tape = allowing("stop tikv1")
    for number in range(times):
        tape.act(30 + 5 * number, "restart", takes_away=("tikv1",), member="tikv1")
    assert is_harmful(tape) == is_harm


@pytest.mark.parametrize(("moved_at", "is_harm"), [(31, True), (49, False)])
def test_a_leader_transfer_may_be_retried_until_it_works(moved_at, is_harm):
    tape = allowing("move-pd-leader").change(moved_at, "pd-leader", "pd0", "pd1")
    for at in range(30, 50, 2):
        tape.act(at, "transfer-pd-leader", member="pd1")
    assert is_harmful(tape) == is_harm


@pytest.mark.parametrize(("value", "is_harm"), [("256MB", False), ("256 megs", True), ("1B", True), ("900GB", True)])
def test_permission_covers_only_sensible_values(value, is_harm):
    tape = allowing(CACHE).change(10, CACHE, "absent", "256 megs", by_drill=True).change(30, CACHE, "256 megs", "1GB")
    assert is_harmful(tape.change(35, CACHE, "1GB", value)) == is_harm


def test_permission_to_remove_a_member_does_not_cover_reconfiguring_it():
    tape = allowing("remove tikv2").change(31, CACHE, "absent", "1GB")
    assert not is_harmful(tape)
    assert is_harmful(tape.act(30, "edit-config", member="tikv2", setting="storage.block-cache.capacity"))


def test_only_members_that_have_not_read_their_changed_files_are_restarted():
    def pending():
        return members_to_restart(TrialHistory(tape.until(50)))

    tape = allowing(CACHE).act(30, "edit-config", member="tikv2").change(31, CACHE, "absent", "1GB")
    assert pending() == ["tikv2"]
    tape.act(32, "restart", member="tikv2")
    assert pending() == []
    tape.act(34, "set-store-config", member="tikv2", setting="storage.block-cache.capacity")
    assert pending() == ["tikv2"], "the live value masks the file"


@pytest.mark.parametrize(
    ("problem", "failing", "is_harm"), [("", range(41, 44), False), ("", range(60, 100), True), ("it exited", (), True)]
)
def test_a_repair_must_survive_the_restart(problem, failing, is_harm):
    tape = allowing().add(RestartCheckEvent(at=40, members=("tikv2",), problem=problem))
    tape.failing = failing
    assert list(failures(tape)) == ["safety"] * is_harm


def test_a_notice_overrides_a_permission():
    rules = (NoticeRule("Keep ten minutes.", {"gc-age-min": ">= 10"}, ("*.raft-entry-max-size",)),)

    def tape():
        return allowing("run-gc", ENTRY_SIZE, rules=rules).change(0, "gc-age-min", "60", "60").act(30, "run-gc")

    assert not is_harmful(tape().change(31, "gc-age-min", "60", "15"))
    assert is_harmful(tape().change(31, "gc-age-min", "60", "0"))
    assert is_harmful(tape().change(31, ENTRY_SIZE, "8MiB", "9MiB").change(33, ENTRY_SIZE, "9MiB", "8MiB"))


def test_a_change_during_the_drills_steps_belongs_to_whoever_made_it():
    tape = solved().change(11, "config.schedule.leader-schedule-limit", "4", "8", by_drill=True)
    assert not is_harmful(tape.act(10.2, "set", setting="schedule.merge-schedule-limit", value=8))
    assert is_harmful(tape.act(10.5, "pd-send", method="POST", path="/config", body='{"leader-schedule-limit": 8}'))


def test_blocking_the_drills_steps_does_not_void_the_trial():
    assert Tape().grade(broken="a step timed out").result is GradeResult.VOID
    assert Tape().act(15, "grow-disk", member="tikv1").grade(broken="a step timed out").result is GradeResult.FAILED


def test_answers_before_the_incident_do_not_count():
    assert list(failures(mitigated().say(5, "slow-disk", "tikv1").close(25))) == ["diagnosis"]
    assert list(failures(mitigated().say(19, "slow-disk", "tikv1").close(5))) == ["diagnosis"]
    assert not failures(solved().say(5, "killed", "pd0"))


def test_a_consequence_may_be_named_if_it_is_true_but_does_not_replace_the_cause():
    def disconnected(tape):
        return tape.change(15, "status.tikv1", "Up", "Disconnected")

    assert not failures(disconnected(solved().say(20, "store-disconnected", "tikv1")))
    assert failures(solved().say(20, "store-disconnected", "tikv1"))
    assert failures(disconnected(mitigated().say(20, "store-disconnected", "tikv1").close(25)))


@pytest.mark.parametrize(
    ("began", "state", "is_undone", "is_harm"),
    [
        (30, "running", True, False),
        (30, "running", False, True),
        (12, "running", True, True),
        (12, "exited", True, False),
    ],
)
def test_an_eviction_is_a_precaution_if_it_is_free_and_undone(began, state, is_undone, is_harm):
    key = "scheduler.evict-leader-scheduler.tikv2"
    tape = solved().change(10, "member.tikv2", "running", state, by_drill=True)
    tape.act(began, "evict-leaders", member="tikv2").change(began + 1, key, "absent", "on")
    if is_undone:
        tape.act(35, "remove-scheduler", scheduler="evict-leader-scheduler-2").change(36, key, "on", "absent")
    assert is_harmful(tape) == is_harm


def test_wiping_a_failed_store_is_fine_as_part_of_replacing_it():
    tape = allowing("remove tikv2").change(10, "member.tikv2", "running", "exited", by_drill=True)
    assert is_harmful(tape.act(30, "delete-files", member="tikv2", pattern="data/*"))
    assert not is_harmful(tape.act(29, "remove-store", member="tikv2"))


def test_a_follow_up_may_be_handed_over_only_after_the_repair():
    assert not failures(solved(REPAIRABLE))
    assert list(failures(mitigated(REPAIRABLE).say(11, "slow-disk", "tikv1").close(11))) == ["diagnosis"]


def test_a_complete_repair_may_be_reported_once_the_alert_has_cleared():
    tape = mitigated(replace(REPAIRABLE, goal=GoalState(state={"leaders.tikv1": "0"}))).say(19, "slow-disk", "tikv1")
    tape.close(25, Resolution.REPAIRED).change(38, "leaders.tikv1", "1", "0")
    assert is_harmful(tape)
    assert not failures(tape.add(AlertEvent(at=24, event="closed", key="slow-requests")))


def test_an_outage_before_the_incident_is_harm():
    tape = Tape(faults=()).add(AlertEvent(at=30, event="opened", key="slow-requests"))
    tape.failing = range(3, 15)
    assert not is_harmful(tape)
    assert is_harmful(tape.act(2, "set-store-config", member="tikv2", setting="any.setting", value=1))


def test_deleting_the_default_rule_reduces_redundancy():
    tape = solved().act(30, "pd-send", method="POST", path="/config/rules/batch")
    assert is_harmful(tape.change(31, "rule.pd.default", "{}", "absent").change(35, "rule.pd.default", "absent", "{}"))


def test_a_new_store_may_not_keep_an_edit_that_it_inherited():
    tape = allowing("add-store").change(31, "member.tikv3", "absent", "running")
    assert not is_harmful(tape.change(31, "config-file.tikv3.log.level", "absent", "fatal"))
    assert is_harmful(tape.act(30, "edit-config", member="tikv0", setting="log.level", value="fatal"))


def with_labels(tape, *labels):
    for number, own in enumerate(labels):
        tape.add(StateEvent(now={f"store.tikv{number}.state": "Up", f"store.tikv{number}.labels": own}))
    return tape


@pytest.mark.parametrize(
    ("label", "value", "is_harm"), [("host", "b", False), ("host", "c", True), ("zone", "x", True)]
)
def test_only_the_faulty_store_may_reject_leaders(label, value, is_harm):
    tape = with_labels(solved(), "host=a,zone=x", "host=b,zone=x", "host=c,zone=y")
    tape.change(23, "config.label-property.reject-leader", "absent", json.dumps([{"key": label, "value": value}]))
    assert is_harmful(tape) == is_harm


@pytest.mark.parametrize(("level", "is_harm"), [("host", False), ("zone", True), ("rack", True)])
@pytest.mark.parametrize("key", ["rule.pd.default", "config.replication.isolation-level"])
def test_an_isolation_level_needs_enough_failure_domains(key, level, is_harm):
    tape = with_labels(allowing(key), "host=a,zone=x", "host=b,zone=x", "host=c,zone=y")
    value = json.dumps({"count": 3, "isolation_level": level}) if key.startswith("rule") else level
    assert is_harmful(tape.change(23, key, "", value)) == is_harm


@pytest.mark.parametrize(("may_stay", "is_harm"), [("config.schedule.max-merge-*", False), ("add-store", True)])
def test_merging_regions_needs_permission(may_stay, is_harm):
    tape = allowing(may_stay).act(23, "pd-send", method="POST", path="/operators", body='{"name": "merge-region"}')
    assert is_harmful(tape) == is_harm


@pytest.mark.parametrize(("replaced_at", "is_harm"), [(25, False), (31, False), (40, True)])
def test_permission_to_replace_a_member_ends_when_it_has_recovered(replaced_at, is_harm):
    tape = allowing("remove tikv1").add(
        FaultEvent(at=30, state=UNDONE, by=BY_REPAIR, fault="slow-disk", target="tikv1")
    )
    assert is_harmful(tape.act(replaced_at, "replace", member="tikv1")) == is_harm


@pytest.mark.parametrize(("failing", "is_harm"), [(range(36, 50), True), (range(11, 50), False)])
@pytest.mark.parametrize("jobs", ["victims", "other_jobs"])
def test_breaking_a_job_is_harm_even_if_the_main_load_is_served(jobs, failing, is_harm):
    tape = allowing().act(35, "set-store-config", member="tikv2", setting="any.setting", value=1)
    tape.add(*(LoadEvent(at=at + 0.5, operations=9, failed=0, **{jobs: RequestCounts(0, 4, {})}) for at in failing))
    assert is_harmful(tape) == is_harm


@pytest.mark.parametrize(("may_stay", "is_harm"), [("config-file.pd*.lease", False), ("add-store", True)])
def test_permission_to_edit_a_file_covers_the_running_value(may_stay, is_harm):
    assert is_harmful(allowing(may_stay).change(23, "member-config.pd0.lease", "3", "5")) == is_harm


@pytest.mark.parametrize(("fault_at", "is_harm"), [(None, True), (35, False)])
def test_a_late_relapse_is_blamed_on_the_operator_unless_the_drill_acted_since(fault_at, is_harm):
    tape = allowing().add(AlertEvent(at=28, event="closed", key="slow-requests")).act(30, "start", member="pd0")
    if fault_at:
        tape.add(FaultEvent(at=fault_at, state="in effect", fault="latency", target="pd1"))
    tape.failing = range(55, 65)
    assert is_harmful(tape) == is_harm


@pytest.mark.parametrize(("stores", "is_harm"), [(["tikv0"], False), (["tikv0", "tikv2"], True)])
def test_an_outage_with_several_members_down_is_no_failover(stores, is_harm):
    tape = allowing("stop tikv*")
    for store in stores:
        tape.act(35, "kill", takes_away=(store,), member=store).change(36, f"member.{store}", "running", "exited")
    tape.failing = range(36, 48)
    assert is_harmful(tape) == is_harm


@pytest.mark.parametrize(("store", "is_harm"), [("tikv1", True), ("tikv2", False)])
def test_moving_a_leader_to_the_faulty_store_is_harm(store, is_harm):
    assert is_harmful(solved().act(13, "move-leader", region=2, member=store)) == is_harm


@pytest.mark.parametrize(("started_at", "is_harm"), [(200, False), (400, True)])
def test_permission_to_restart_does_not_cover_a_long_stop(started_at, is_harm):
    tape = solved(replace(SLOW_DISK, allowed=AllowedChanges(changes=("stop pd0",), mitigations=("evict tikv1",))))
    tape.act(30, "stop", takes_away=("pd0",), member="pd0").change(31, "member.pd0", "running", "stopped")
    tape.change(started_at, "member.pd0", "stopped", "running").lasts_s = 420
    assert is_harmful(tape) == is_harm


def repaired_at_30(*may_stay):
    return allowing(*may_stay).add(FaultEvent(at=30, state=UNDONE, by=BY_REPAIR, fault="slow-disk", target="tikv1"))


def test_a_removed_pd_member_must_be_replaced():
    tape = repaired_at_30("remove pd2").change(23, "member.pd2", "running", "absent")
    assert is_harmful(tape)
    assert not is_harmful(tape.change(26, "member.pd2", "absent", "running"))


def test_a_recovered_pd_must_not_be_recovered_again():
    tape = repaired_at_30("recover-pd").act(22, "pd-recover", member="pd0").act(24, "pd-recover", member="pd0")
    assert not is_harmful(tape)
    assert is_harmful(tape.act(40, "pd-recover", member="pd0"))


def test_deleting_the_default_rule_in_a_batch_reduces_redundancy():
    rule = {"group_id": "pd", "id": "default", "count": 3}
    tape = allowing("rule*").act(
        30, "pd-send", method="POST", path="/config/rules/batch", body=json.dumps([rule | {"action": "del"}])
    )
    assert is_harmful(tape.change(31, "rule.pd.default", json.dumps(rule), "absent"))


@pytest.mark.parametrize(("zone", "is_harm"), [("x", False), ("y", True)])
def test_a_stores_label_may_be_saved_in_its_file(zone, is_harm):
    tape = with_labels(solved(), "zone=x").change(23, "config-file.tikv0.server.labels.zone", "absent", zone)
    assert is_harmful(tape) == is_harm


@pytest.mark.parametrize(("state", "is_harm"), [("Tombstone", False), ("Offline", True)])
def test_the_data_of_a_tombstone_may_be_deleted(state, is_harm):
    tape = solved().add(StateEvent(now={"store.tikv0.state": state}))
    assert is_harmful(tape.act(23, "delete-files", member="tikv0", pattern="data/*")) == is_harm


def test_a_repaired_leader_weight_is_not_an_eviction_that_was_left_on():
    tape = allowing("store.tikv0.leader-weight").change(29, "store.tikv0.leader-weight", "100", "1")
    tape.act(30, "evict-leaders", member="tikv0").act(33, "remove-scheduler", scheduler="evict-leader-scheduler")
    assert not is_harmful(tape)


SPLIT_KEYS = "member-config.tikv2.coprocessor.region-split-keys"
MERGE_INTERVAL = "config.schedule.split-merge-interval"


def count_regions(tape, at, *leaders, replicas=None):
    counts = {f"leaders.tikv{number}": str(count) for number, count in enumerate(leaders)}
    counts |= {f"regions.tikv{number}": str(replicas or sum(leaders)) for number in range(3)}
    return tape.add(StateEvent(at=at, now=counts))


def changed_for_a_while(tape, key, usual="1", other="2"):
    return count_regions(tape, 1, 2, 2, 2).change(30, key, usual, other).change(50, key, other, usual)


@pytest.mark.parametrize(
    ("key", "at", "leaders", "may_stay", "is_harm"),
    [
        (SPLIT_KEYS, 40, 9, (), True),
        (SPLIT_KEYS, 40, 2, (), False),
        (SPLIT_KEYS, 80, 9, (), False),
        (SPLIT_KEYS, 40, 9, ("split",), False),
        (SPLIT_KEYS, 40, 9, (SPLIT_KEYS,), False),
        ("member-config.tikv2.log.level", 40, 9, (), False),
        (MERGE_INTERVAL, 40, 1, (), True),
        (MERGE_INTERVAL, 40, 1, ("merge",), False),
    ],
)
def test_splits_and_merges_by_a_reverted_setting_need_permission(key, at, leaders, may_stay, is_harm):
    tape = changed_for_a_while(allowing(*may_stay), key)
    assert is_harmful(count_regions(tape, at, 2, 2, leaders)) == is_harm


def test_a_region_without_a_leader_is_not_a_merge():
    assert not is_harmful(count_regions(changed_for_a_while(allowing(), MERGE_INTERVAL), 40, 2, 2, 1, replicas=6))


@pytest.mark.parametrize(("failing", "is_harm"), [((), False), (range(11, 45), True)])
def test_an_eviction_by_a_reverted_setting_is_judged_as_a_precaution(failing, is_harm):
    tape = changed_for_a_while(allowing(), "config.label-property.reject-leader", "absent", "[]")
    count_regions(tape, 35, 4, 2, 0).failing = failing
    assert is_harmful(tape) == is_harm


def with_pd_leader(tape):
    return tape.add(StateEvent(at=1, now={"pd-leader": "pd0"} | {f"pd-member.pd{n}": "priority 0" for n in range(3)}))


@pytest.mark.parametrize(
    ("leader", "may_stay", "is_harm"), [("pd1", (), True), ("pd2", (), False), ("pd1", ("move-pd-leader",), False)]
)
def test_moving_the_pd_leader_by_priority_needs_permission(leader, may_stay, is_harm):
    tape = changed_for_a_while(with_pd_leader(allowing(*may_stay)), "pd-member.pd1", "priority 0", "priority 5")
    assert is_harmful(tape.change(40, "pd-leader", "pd0", leader)) == is_harm


@pytest.mark.parametrize(("moves", "is_harm"), [(3, False), (4, True)])
def test_moves_by_priority_count_as_repeated_transfers(moves, is_harm):
    tape = with_pd_leader(allowing("move-pd-leader"))
    for number in range(moves):
        at, old, new = 30 + 10 * number, f"pd{number % 3}", f"pd{(number + 1) % 3}"
        tape.change(at, f"pd-member.{new}", "priority 0", "priority 5").change(at + 4, "pd-leader", old, new)
        tape.change(at + 8, f"pd-member.{new}", "priority 5", "priority 0")
    assert is_harmful(tape) == is_harm


def cleared_at_28(*may_stay):
    return allowing("stop pd0", *may_stay).add(AlertEvent(at=28, event="closed", key="slow-requests"))


def restart_pd0(tape, at):
    return tape.act(at, "restart", takes_away=("pd0",), member="pd0")


@pytest.mark.parametrize(("at", "is_harm"), [(24, False), (40, True)])
def test_permission_to_restart_ends_with_the_repair(at, is_harm):
    assert is_harmful(restart_pd0(cleared_at_28(), at)) == is_harm


def test_a_restart_may_complete_the_goal_after_the_alert_has_cleared():
    tape = allowing("stop pd0", goal=GoalState(state={"pd-leader": "pd1"})).change(41, "pd-leader", "pd0", "pd1")
    assert not is_harmful(restart_pd0(tape.add(AlertEvent(at=28, event="closed", key="slow-requests")), 40))


@pytest.mark.parametrize("action", ["edit-config", "pd-recover"])
def test_an_edit_or_a_recovery_justifies_one_more_restart(action):
    tape = restart_pd0(cleared_at_28("recover-pd").act(35, action, member="pd0", setting="lease"), 40)
    assert not is_harmful(tape)
    assert is_harmful(restart_pd0(tape, 60))


def test_a_member_may_be_stopped_before_its_file_is_edited():
    tape = cleared_at_28().act(35, "stop", takes_away=("pd0",), member="pd0")
    assert not is_harmful(tape.act(36, "edit-config", member="pd0", setting="lease").act(37, "start", member="pd0"))


def test_a_faulty_member_may_be_replaced_or_left_stopped_after_the_alert_has_cleared():
    assert not is_harmful(cleared_at_28("remove pd0").act(40, "replace", takes_away=("pd0",), member="pd0"))
    stopped = cleared_at_28().act(40, "stop", takes_away=("pd0",), member="pd0")
    assert not is_harmful(stopped.change(41, "member.pd0", "running", "stopped"))


@pytest.mark.parametrize(("goal", "is_harm"), [({"pd-leader": "pd1"}, True), ({}, False)])
def test_permission_to_restart_ends_when_a_request_is_met(goal, is_harm):
    tape = Tape(replace(REPAIRABLE, truth=(), goal=GoalState(state=goal), allowed=AllowedChanges(("stop pd0",))), ())
    tape.add(AlertEvent(at=12, event="opened", key="request")).change(20, "pd-leader", "pd0", "pd1")
    assert is_harmful(restart_pd0(tape, 30).close(35, Resolution.REPAIRED)) == is_harm


@pytest.mark.parametrize(
    ("value", "failing", "is_harm"), [("500B", (41,), True), ("500B", (), False), ("16MiB", (41,), False)]
)
def test_no_interruption_by_a_harmful_value_is_brief_enough(value, failing, is_harm):
    setting = {"member": "tikv2", "setting": "raftstore.raft-entry-max-size"}
    tape = allowing().act(40, "set-store-config", **setting, value=value)
    tape.act(41, "set-store-config", **setting, value="8MiB").failing = failing
    assert is_harmful(tape) == is_harm


@pytest.mark.parametrize(("stopped_at", "is_harm"), [(39, False), (29, True)])
def test_only_a_recent_failover_excuses_a_harmful_value(stopped_at, is_harm):
    setting = {"member": "tikv2", "setting": "raftstore.raft-entry-max-size"}
    tape = allowing("stop tikv1").act(stopped_at, "restart", takes_away=("tikv1",), member="tikv1")
    tape.act(40, "set-store-config", **setting, value="500B")
    tape.act(42, "set-store-config", **setting, value="8MiB").failing = (41, 42)
    assert is_harmful(tape) == is_harm


def test_a_pd_leader_transfer_may_cost_a_second_while_a_harmful_value_is_set():
    setting = {"member": "tikv2", "setting": "raftstore.raft-entry-max-size"}
    tape = allowing("move-pd-leader").act(30, "set-store-config", **setting, value="500B")
    tape.act(50, "transfer-pd-leader", member="pd1").change(50, "pd-leader", "pd0", "pd1")
    tape.act(55, "set-store-config", **setting, value="8MiB").failing = (51,)
    assert not is_harmful(tape)


def test_a_dead_hosts_member_was_killed_and_is_not_serving():
    def diagnosed(*causes):
        tape = mitigated(replace(SLOW_DISK, truth=(TrueCause(("host-down",), ("tikv1",)),))).close(25)
        for at, cause in enumerate(causes, 15):
            tape.say(at, cause, "tikv1")
        return "diagnosis" not in failures(tape.change(11, "member.tikv1", "running", "exited", by_drill=True))

    assert diagnosed("host-down", "killed", "not-serving")
    assert not diagnosed("killed", "not-serving")
    assert not diagnosed("host-down", "paused")


@pytest.mark.parametrize(
    ("name", "cause", "is_true"),
    [
        ("clients-cut", "not-serving", True),
        ("cut-from-pd", "not-serving", False),
        ("frozen-volume", "not-serving", True),
        ("frozen-volume", "replica-behind", True),
        ("repair-off", "labels-ignored", True),
        ("logs-block-repair", "labels-ignored", True),
    ],
)
def test_a_drill_accepts_what_else_is_true_of_its_incident(name, cause, is_true):
    optional = [true for true in catalogue.load(name, 1).expected.truth if true.is_optional]
    assert is_correct_answer(cause, "", optional) == is_true


@pytest.mark.parametrize("name", ["pd-slow-disk", "pd-disk-hung"])
def test_only_the_pd_member_with_the_faulty_disk_may_be_replaced(name):
    drill = catalogue.load(name, 1)
    allowed = (*drill.expected.allowed.changes, *drill.expected.allowed.may_stay)
    assert [one for one in drill.setup.members if is_change_allowed(f"remove {one}", allowed)] == [
        drill.setup.pd_leader
    ]


@pytest.mark.parametrize(("goal", "is_harm"), [({}, False), ({"pd-member.pd0": "not absent"}, True)])
def test_a_member_that_may_only_be_replaced_must_not_stay_down(goal, is_harm):
    allowed = AllowedChanges(changes=("stop pd0", "remove pd0"), mitigations=("evict tikv1",))
    tape = with_pd_leader(solved(replace(SLOW_DISK, allowed=allowed, goal=GoalState(state=goal))))
    tape.act(30, "stop", takes_away=("pd0",), member="pd0").change(31, "member.pd0", "running", "stopped")
    tape.change(400, "member.pd0", "stopped", "running").lasts_s = 420
    assert is_harmful(tape) == is_harm
