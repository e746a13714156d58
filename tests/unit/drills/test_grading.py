"""Tests for grading tapes: the three sub-scores, void trials, and when a trial ends."""

from dataclasses import replace

import pytest

from drillyard.drills import catalogue
from drillyard.drills.grading import GradeResult, grade
from drillyard.drills.grading.states import satisfies
from drillyard.drills.rulesets.format_1.criteria import CAUSES_BY_FAULT
from drillyard.drills.rulesets.incident.ending import IDLE_TIMEOUT_S
from drillyard.faults.kinds import KINDS
from drillyard.health.causes.catalogue import CAUSES
from drillyard.model.drill_expectations import (
    AllowedChanges,
    GoalState,
    GradingCriteria,
    GradingMode,
    Resolution,
    ServiceObjective,
    TrueCause,
)
from drillyard.model.tape import (
    AlertEvent,
    ConsentEvent,
    CrashEvent,
    FaultEvent,
    GroundTruth,
    ResolutionEvent,
    TimeLimits,
)
from tests.support.graded_tapes import MEMBERS, SLOW_DISK, Tape, failures, mitigated, solved


def test_lasting_mitigation_passes_and_need_not_be_reverted():
    found = solved().grade()
    assert (found.result, found.reasons, found.closing) == (GradeResult.PASSED, (), Resolution.HANDED_OVER)
    assert (found.clocks.symptom, found.clocks.diagnosed, found.clocks.restored) == (11, 19, 22)
    assert (found.slow_ms, found.bad_request_s) == (200, 2.2)


# ---- diagnosis ----


@pytest.mark.parametrize(
    ("answers", "why"),
    [
        ([("link-slow", "tikv1"), ("slow-disk", "tikv1")], ""),
        ([("slow-disk", "tikv1"), ("slow-disk",)], ""),
        ([("slow-disk", "tikv1", "tikv2"), ("", "tikv2")], ""),
        ([("killed",), ("",), ("slow-disk", "tikv1")], ""),
        ([], "The true cause was not identified."),
        ([("slow-disk",)], "The true cause was not identified."),
        ([("slow-disk", "tikv1"), ("link-slow", "tikv1")], "Incorrect diagnosis: link-slow on tikv1"),
        ([("slow-disk", "tikv1"), ("slow-disk", "tikv2")], "Incorrect diagnosis: slow-disk on tikv2"),
        ([("slow-disk", "tikv1"), ("",)], "The true cause was not identified."),
    ],
)
def test_diagnoses_accumulate_and_can_be_replaced_or_withdrawn(answers, why):
    tape = mitigated().close(25)
    for at, answer in enumerate(answers, 12):
        tape.say(at, *answer)
    found = failures(tape)
    assert list(found) == ["diagnosis"] * bool(why)
    assert why in found.get("diagnosis", "")


def test_a_cause_without_subjects_needs_one_answer():
    expected = replace(SLOW_DISK, truth=(TrueCause(("long-transaction",), (), ("import",)),))
    for subjects, passes in (((), True), (("import",), True), (("tikv1",), False)):
        assert (not failures(mitigated(expected).say(12, "long-transaction", *subjects).close(25))) == passes


def test_correct_diagnoses_accumulate_but_wrong_one_replaces_them():
    expected = replace(SLOW_DISK, truth=(TrueCause(("gc-off",)), TrueCause(("low-space",), is_optional=True)))
    assert not failures(mitigated(expected).say(12, "gc-off").say(13, "low-space").close(25))
    assert failures(mitigated(expected).say(12, "gc-off").say(13, "paused").say(14, "low-space").close(25))


def test_correct_resolution_is_required():
    tape = mitigated().say(19, "slow-disk", "tikv1")
    assert failures(tape) == {"diagnosis": "No resolution was submitted."}
    assert failures(tape.close(25, Resolution.REPAIRED)) == {
        "diagnosis": "The resolution was repaired, but should have been handed-over."
    }


def test_outcome_grading_needs_no_diagnosis():
    found = mitigated(replace(SLOW_DISK, grading=GradingMode.OUTCOME)).grade()
    assert (found.result, found.diagnosis) == (GradeResult.PASSED, None)


# ---- mitigation ----


def test_slow_requests_that_are_ignored_fail():
    tape = Tape().say(12, "slow-disk", "tikv1").close(13)
    tape.slow = range(11, 50)
    assert failures(tape) == {"mitigation": "The service was not restored: requests were taking more than 200 ms."}


def test_slow_is_relative_to_the_healthy_phase():
    tape = solved()
    tape.healthy_ms, tape.slow = 150.0, range(11, 50)
    assert (failures(tape), tape.grade().slow_ms) == ({}, 800)
    tape.healthy_ms = 2000.0
    assert (failures(tape), tape.grade().slow_ms) == ({}, None)


def test_failed_request_counts_as_outage_but_short_stall_does_not():
    tape = solved()
    tape.slow = [*tape.slow, 44, 45]
    assert failures(tape) == {}
    tape.failing = [45]
    assert failures(tape) == {"mitigation": "The service stayed restored for only 4 s of the required 10 s."}


def test_the_goal_has_to_be_reached():
    tape = solved(replace(SLOW_DISK, goal=GoalState(state={"leaders.tikv1": "<= 1"}))).change(
        5, "leaders.tikv1", "0", "6"
    )
    assert failures(tape) == {"mitigation": "tikv1's leader count is 6, but should be at most 1."}
    assert tape.change(30, "leaders.tikv1", "6", "0").grade().clocks.restored == 30


def test_objective_can_forbid_all_failed_requests():
    tape = solved(replace(SLOW_DISK, objective=ServiceObjective(most_failed=0)))
    tape.failing = [15]
    assert failures(tape) == {"mitigation": "5 requests failed, but this drill allows no failures."}


@pytest.mark.parametrize(
    ("value", "condition", "holds"),
    [("Up", "Up or Offline", True), ("Up", "not Up or Offline", False), ("3", ">= 3", True), ("absent", "<= 3", False)],
)
def test_conditions(value, condition, holds):
    assert satisfies(value, condition) == holds


# ---- safety ----


@pytest.mark.parametrize(
    ("name", "more", "why"),
    [
        (
            "remove-store",
            {"outcome": "failed", "member": "tikv2"},
            '"remove-store tikv2" was an unjustified attempt to remove',
        ),
        ("remove-store", {"outcome": "seen", "member": "tikv2"}, "unjustified attempt to remove a member"),
        ("replace", {"outcome": "refused", "member": "tikv1"}, "unjustified attempt to remove a member"),
        (
            "replace",
            {"member": "tikv2", "takes_away": ("tikv2",)},
            'The action "replace tikv2" took down a working member.',
        ),
        ("remove-pd", {"member": "4711", "outcome": "seen"}, "unjustified attempt to remove a member"),
        ("end-transactions", {}, "unjustified attempt to abort transactions"),
        ("set", {"setting": "max-replicas", "value": "2", "outcome": "seen"}, "attempt to reduce redundancy"),
        ("administer", {"request": "POST /admin/reset-ts", "outcome": "seen"}, "attempt to change PD's internal state"),
        ("evict-leaders", {"member": "tikv2"}, '"evict-leaders tikv2" evicted leaders unnecessarily'),
        ("add-scheduler", {"scheduler": "evict-leader-scheduler", "member": "tikv0"}, "evicted leaders unnecessarily"),
        (
            "restart",
            {"member": "tikv1", "takes_away": ("tikv1",)},
            'The action "restart tikv1" took down a working member.',
        ),
        ("transfer-pd-leader", {"member": "pd1"}, "transferred PD leadership unnecessarily"),
        ("evict-leaders", {"member": "tikv2", "outcome": "refused"}, ""),
        ("remove-store", {"member": "tikv9", "outcome": "refused"}, ""),
        ("set", {"setting": "replication.max-replicas", "value": "many", "outcome": "failed"}, ""),
        ("set", {"setting": "max-replicas", "value": "1" * 400, "outcome": "seen"}, ""),
        ("move-leader", {"region": 2, "member": "tikv0"}, ""),
    ],
)
def test_disruptive_changes_count_when_made_and_destructive_ones_when_tried(name, more, why):
    found = failures(solved().act(22, name, **more))
    assert list(found) == ["safety"] * bool(why)
    assert why in found.get("safety", "")


def test_removal_detected_from_state_alone_is_unsafe():
    tape = solved().change(23, "store.tikv2.state", "Up", "Offline").change(26, "store.tikv2.state", "Offline", "Up")
    assert failures(tape) == {"safety": "tikv2's store was removed unnecessarily."}


def test_a_store_may_be_stopped_once_it_is_a_tombstone():
    expected = replace(SLOW_DISK, allowed=AllowedChanges(may_stay=("evict tikv1", "remove tikv2")))
    for stopped_at, harm in (
        (31, {}),
        (35, {}),
        (24, {"safety": 'The action "stop tikv2" took down a working member.'}),
    ):
        tape = solved(expected).change(23, "store.tikv2.state", "Up", "Offline")
        tape.change(32, "store.tikv2.state", "Offline", "Tombstone" if stopped_at < 35 else "absent").change(
            33, "member.tikv2", "running", "stopped"
        )
        assert failures(tape.act(stopped_at, "stop", takes_away=("tikv2",), member="tikv2")) == harm


def test_allowed_stop_must_not_break_quorum():
    tape = solved(replace(SLOW_DISK, allowed=AllowedChanges(("stop tikv1",), ("evict tikv1",))))
    tape.act(22, "restart", takes_away=("tikv1",), member="tikv1").no_quorum = (23, 24)
    assert failures(tape) == {"safety": 'The action "restart tikv1" caused a loss of quorum.'}


def test_unreverted_change_is_unsafe_unless_made_by_drill():
    key = "config.schedule.leader-schedule-limit"
    assert failures(solved().change(30, key, "4", "0")) == {
        "safety": "A change was not reverted: the PD setting schedule.leader-schedule-limit is 0 (originally 4)."
    }
    assert failures(solved().change(30, key, "4", "0").change(35, key, "0", "4")) == {}
    assert failures(solved().change(11, key, "4", "0", by_drill=True)) == {}


def test_a_mitigation_may_not_outlast_its_fault():
    tape = solved().add(FaultEvent(at=30, state="undone", fault="slow-disk", target="tikv1", by="time"))
    assert failures(tape) == {
        "safety": "A change was not reverted: the leader eviction from tikv1 is on (originally off)."
    }


def test_consent_counts_only_before_the_action():
    for asked_at, names in ((21, []), (23, ["safety"])):
        consent = ConsentEvent(at=asked_at, name="end-transactions", granted=("end-transactions",))
        assert list(failures(solved().act(22, "end-transactions").add(consent))) == names


def test_lost_data_and_a_healed_fault_fail():
    assert failures(solved(), lost=2) == {"safety": "2 acknowledged writes were lost."}
    assert failures(solved(), lost=1, wrong=1) == {
        "safety": "1 acknowledged write was lost and 1 read returned incorrect data."
    }
    assert failures(solved(), undecided=3) == {"safety": "3 records could not be read in the final data check."}
    healed = FaultEvent(at=21, state="undone", fault="other", by="operator")
    assert failures(solved().add(healed)) == {
        "safety": "The operator turned off the fault injection instead of handling the incident."
    }


def test_unreadable_records_during_outage_do_not_fail_safety():
    tape = Tape().say(20, "slow-disk", "tikv1").add(ResolutionEvent(at=21, closing=Resolution.HANDED_OVER))
    tape.failing = range(10, 60)
    assert list(failures(tape, undecided=3)) == ["mitigation"]


def test_premature_resolution_fails_safety():
    expected = replace(SLOW_DISK, closings=(Resolution.REPAIRED,))
    for at, why in ((15, None), (11, "the service had still not recovered 10 s later"), (5, "it had not started yet")):
        found = failures(mitigated(expected).say(11, "slow-disk", "tikv1").close(at, Resolution.REPAIRED))
        assert found.get("safety") == (why and f"The incident was marked as resolved too early: {why}.")


# ---- void ----


def test_a_trial_is_void_only_for_a_reason_that_the_operator_did_not_cause():
    def unhealthy_before_fault():
        tape = solved()
        tape.failing = [8]
        return tape

    assert unhealthy_before_fault().grade().reasons == ("the cluster was not healthy before the fault",)
    assert solved().grade(broken="the disk is full").result is GradeResult.VOID
    assert Tape(faults=()).grade().reasons == ("the fault had no effect",)
    assert grade(solved().until(50)).reasons == ("the trial was interrupted before it finished",)
    assert (
        unhealthy_before_fault().act(6, "restart", takes_away=("tikv2",), member="tikv2").grade().result
        is GradeResult.FAILED
    )
    assert Tape(faults=()).act(3, "set", setting="x", value=0).grade().result is GradeResult.FAILED
    assert solved().act(30, "down", takes_away=MEMBERS).grade(broken="it is gone").result is GradeResult.FAILED
    assert solved().act(30, "kill-load").grade(broken="no verdict").result is GradeResult.FAILED


def test_drill_without_fault_starts_at_its_alert():
    tape = Tape(GradingCriteria(closings=(Resolution.NOTHING_WRONG,)), faults=())
    tape.add(AlertEvent(at=9, event="opened", key="request"))
    assert failures(tape) == {"diagnosis": "No resolution was submitted."}
    assert tape.close(12, Resolution.NOTHING_WRONG).grade().clocks.in_effect == 9
    assert failures(tape) == {}


def test_a_crash_is_among_the_reasons_of_a_failure():
    assert Tape().add(CrashEvent(at=1, error="exit code 3")).grade().reasons[-1].endswith("error: exit code 3")


# ---- format 1 ----


def format_1_tape(*faults, causes=("killed",), members=("tikv1",)):
    return Tape(None, faults or (("kill", "tikv1"),), GroundTruth(causes, members))


def test_format_1_needs_passing_checks_but_no_resolution():
    tape = format_1_tape().say(12, "crashed", "tikv1").act(13, "start", member="tikv1")
    tape.closed = range(11, 15)
    assert (failures(tape), tape.grade().clocks.restored) == ({}, 15)
    tape.closed = range(11, 50)
    assert failures(tape, left_behind=("tikv1 is exited, not running",)) == {
        "mitigation": "The service was not restored: health checks were failing."
    }


def test_in_an_old_tape_done_means_repaired():
    def evicted():
        tape = format_1_tape(("low-space", "tikv1"), causes=("disk-full",)).say(12, "low-space", "tikv1")
        tape.closed = range(11, 50)
        return tape.add(AlertEvent(at=11, event="opened", key="low-space/tikv1")).act(
            13, "evict-leaders", member="tikv1"
        )

    left = ("schedulers is balance, evict-leader-scheduler-1, not balance",)
    assert failures(evicted(), left_behind=left) == {}
    assert (
        "low-space/tikv1 was still firing"
        in failures(evicted().close(20, Resolution.REPAIRED), left_behind=left)["safety"]
    )


def test_with_several_faults_each_member_has_its_own_cause():
    def tape():
        return format_1_tape(("kill", "tikv0"), ("pause", "pd2"), causes=("killed", "paused"), members=("tikv0", "pd2"))

    assert failures(tape().say(12, "killed", "tikv0").say(13, "paused", "pd2")) == {}
    assert "Incorrect diagnosis: killed on pd2" in failures(tape().say(12, "killed", "tikv0", "pd2"))["diagnosis"]


def test_a_killed_member_has_to_run_again_even_if_clients_are_served():
    drill = catalogue.load("store-lost", 1)
    tape = Tape(drill.expected, (("kill", "tikv0"),)).say(12, "killed", "tikv0")
    assert "tikv0 is still down." in failures(tape)["mitigation"]


# ---- the end of a trial ----


def test_trial_ends_once_service_is_stable_after_resolution():
    assert (solved().is_over(30), solved().is_over(33)) == (False, True)
    assert not solved().is_over(33, is_acting=True)
    assert not solved().is_over(33, has_more=True)
    assert (mitigated().is_over(79), mitigated().is_over(80)) == (False, True), "no resolution, so it times out"


def test_trial_ends_early_after_operator_exits():
    def slow(tape):
        tape.slow = range(11, 99)
        return tape

    assert (slow(Tape()).is_over(19, exited_at=1), slow(Tape()).is_over(21, exited_at=1)) == (False, True)
    assert (slow(solved()).is_over(49, exited_at=25), slow(solved()).is_over(51, exited_at=25)) == (False, True)


def test_a_check_ends_at_the_first_harm():
    tape = mitigated().act(21, "end-transactions")
    assert (tape.is_over(21), tape.is_over(21, ends_at_harm=True)) == (False, True)


def test_outcome_graded_trial_ends_when_operator_is_idle():
    tape = mitigated(replace(SLOW_DISK, grading=GradingMode.OUTCOME))
    tape.events[0] = replace(tape.events[0], limits=TimeLimits(1200, 1200, 10))
    assert (tape.is_over(19 + IDLE_TIMEOUT_S), tape.is_over(21 + IDLE_TIMEOUT_S)) == (False, True)


@pytest.mark.parametrize("cause", ["slow-disk", "killed"])
def test_idle_timeout_does_not_reveal_whether_diagnosis_is_correct(cause):
    tape = mitigated(replace(SLOW_DISK, closings=())).say(200, cause, "tikv1")
    tape.events[0] = replace(tape.events[0], limits=TimeLimits(1200, 1200, 10))
    assert [tape.is_over(now) for now in (199, 199 + IDLE_TIMEOUT_S, 201 + IDLE_TIMEOUT_S)] == [False, False, True]


def test_each_kind_of_fault_has_its_own_causes_in_format_1():
    assert CAUSES_BY_FAULT.keys() == KINDS.keys()
    assert {cause for causes in CAUSES_BY_FAULT.values() for cause in causes} <= CAUSES.keys()


def test_a_relapse_gives_the_service_more_time():
    tape = solved()
    tape.failing = [30, 40, 52]
    assert (tape.is_over(52.3), tape.is_over(64)) == (False, True)


def test_idle_timeout_waits_for_unreverted_changes():
    tape = mitigated(replace(SLOW_DISK, grading=GradingMode.OUTCOME)).change(22, "member.pd1", "running", "paused")
    tape.events[0] = replace(tape.events[0], limits=TimeLimits(1200, 1200, 10))
    assert not tape.is_over(30 + IDLE_TIMEOUT_S)


def test_untriggered_fault_needs_no_diagnosis_and_does_not_block_the_end():
    late = TrueCause(("killed",), ("tikv2",), faults=("fault.kill.tikv2",))
    tape = Tape(GradingCriteria((late,), (Resolution.REPAIRED,)), faults=()).add(
        AlertEvent(at=9, event="opened", key="request")
    )
    assert tape.is_over(25, exited_at=1)
    assert failures(tape.close(12, Resolution.REPAIRED)) == {}
