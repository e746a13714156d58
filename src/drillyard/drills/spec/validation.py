"""Find all errors in a drill file, each with the path of the value at fault.

The checks read the file's tables rather than a built `Drill`, so that one error does not hide the next. A check that
depends on an invalid value is skipped. Durations and conditions are recognised by their types in the schema.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Any

from msgspec import Struct

from drillyard.actions.parameters import Parameter
from drillyard.actions.table import actions
from drillyard.drills.grading.changes import VERBS, VERBS_WITH_SUBJECT
from drillyard.drills.grading.prices.scope import SCOPE_VERBS
from drillyard.drills.spec import fields
from drillyard.drills.spec.drill import PhaseTrigger, ScriptStep
from drillyard.drills.spec.key_spelling import describe_unknown_key
from drillyard.drills.spec.scope import FileScope
from drillyard.drills.spec.targets import state_keys_in
from drillyard.faults.fault import resolve_fault_options
from drillyard.faults.kinds import KINDS
from drillyard.health.causes.catalogue import CAUSES
from drillyard.inputs.documents import KeyPath, format_path
from drillyard.inputs.limits import short_repr
from drillyard.inputs.quantities import parse_seconds, parse_timeout
from drillyard.inputs.records import closest_names, suggest
from drillyard.inputs.tables import Problems, Table, check_tables, fields_of
from drillyard.load.plan import LoadPlan
from drillyard.model.state.lookup import FACT_PREFIXES, SETTING_PREFIXES, is_setting

_CAUSE_NAME = re.compile(r"(?=.{1,60}$)[a-z][a-z0-9]*(-[a-z0-9]+)*")
_WILDCARD = re.compile(r"[*?\[]")
_TIMEOUTS = ("time_s", "for_s", "diagnose_s", "restore_s", "stays_s")  # these durations may be infinite
# Fields in which braces are ordinary characters.
_VERBATIM = ("source", "name", "lost_at_restart", "causes", "targets", "pd_settings", "tikv_settings", "value")

ChecksByTable = Mapping[type[Struct], tuple[Callable[[Table, FileScope], None], ...]]


def check_file(
    tree: dict[str, Any],
    kind: type[Struct],
    seed: int,
    problems: Problems,
    checks: ChecksByTable | None = None,
    scope_type: type[FileScope] = FileScope,
) -> None:
    """Add the errors in a drill file with the schema `kind` to `problems`. Another format brings its own `checks`."""
    tables = check_tables(tree, kind, problems)
    scope = scope_type(tables, seed, problems)
    for table in tables:
        for check in (
            _check_placeholders,
            _check_durations,
            _check_conditions,
            *(checks or _CHECKS).get(table.kind, ()),
        ):
            check(table, scope)


# ---- Checks for every table ----


def _check_placeholders(table: Table, scope: FileScope) -> None:
    for name in table.values if scope.root.kind is fields.DrillFile else ():
        if name in fields_of(table.kind) and name not in _VERBATIM:
            for path, value in table.items(name):
                if isinstance(value, str):
                    scope.resolve(path, name, value)


def _check_durations(table: Table, scope: FileScope) -> None:
    for name in table.fields_of_type(fields.Time):
        for path, value in table.items(name) if name.endswith(("_s", "_ms")) else ():
            with scope.problems.catching(path):
                (parse_timeout if path[-1] in _TIMEOUTS else parse_seconds)(value, format_path(path))


def _check_conditions(table: Table, scope: FileScope) -> None:
    for name in table.fields_of_type(dict[str, fields.Condition]):
        for path, key in table.items(name):
            _check_state_key(path, key, scope)
            scope.resolve(path, name, table[name][key])


def _check_state_key(path: KeyPath, key: str, scope: FileScope) -> None:
    prefix, known = key.partition(".")[0], (*SETTING_PREFIXES, *FACT_PREFIXES)
    if scope.problems.check_name(path, "state key prefix", prefix, known, "drillyard drill new --help"):
        _warn_if_unknown(path, key, scope)


def _check_setting(path: KeyPath, pattern: str, scope: FileScope) -> None:
    has_known_prefix = scope.problems.check_name(path, "setting prefix", pattern.partition(".")[0], SETTING_PREFIXES)
    if has_known_prefix and not _WILDCARD.search(pattern):
        _warn_if_unknown(path, pattern, scope)


def _warn_if_unknown(path: KeyPath, key: str, scope: FileScope) -> None:
    """This is not an error, because files that released versions accept must keep loading."""
    if warning := describe_unknown_key(key):
        scope.problems.warn(path, warning)


# ---- The file as a whole ----


def _check_alert(file: Table, scope: FileScope) -> None:
    has_alert = "page" in file.values
    if has_alert == (file["request"] != ""):
        scope.problems.add(file.at("request"), "a drill needs exactly one of [page] and `request`")
    elif has_alert and file["change"] is not None:
        scope.problems.add(file.at("change"), "[change] describes a `request`, but this drill has a [page]")


def _check_own_causes(file: Table, scope: FileScope) -> None:
    for path, name in file.items("causes"):
        if name in CAUSES:
            scope.problems.add(path, f"the cause {name!r} is built in; remove it from [causes], or rename it")
        elif not _CAUSE_NAME.fullmatch(name):
            rule = "use up to 60 lower-case letters, digits and hyphens, as in rack-power-lost"
            scope.problems.add(path, f"{short_repr(name)} is not a valid cause name; {rule}")
        elif not (file["causes"][name] or "").strip():
            scope.problems.add(path, f"the cause {name!r} needs a description, which the operator will see")


def _check_resolutions(file: Table, scope: FileScope) -> None:
    accepted = file["closing"]
    for path, solution in file.items("solutions") if accepted and all(accepted) else ():
        if solution.get("closing") not in (None, *accepted):
            problem = "a solution uses a resolution that is not in the drill's `closing` list"
            scope.problems.add((*path, "closing"), problem)


def _check_hard(table: Table, scope: FileScope) -> None:
    file, healthy = scope.root, PhaseTrigger.HEALTHY
    phases = [phase for _, phase in file.items("phases")]
    waits = any(phase.get("when") not in (None, healthy) or phase.get("until") for phase in phases)
    if len(phases) > 1 or waits or file["traps"] in ((), []):
        scope.problems.add(table.path, "a drill with a [hard] table needs exactly one phase and at least one trap")
    if table["lost_at_restart"] not in (None, "", *(one.get("name") for _, one in file.items("solutions")[1:])):
        problem = "hard.lost_at_restart must be the name of a solution other than the first"
        scope.problems.add(table.at("lost_at_restart"), problem)
    scope.check_members(table, "restarts", is_single=True)
    for path, name in table.items("allowances_s"):
        with scope.problems.catching(path):
            parse_seconds(table["allowances_s"][name], format_path(path))


# ---- Cluster, load and faults ----


def check_stores(table: Table, scope: FileScope) -> None:
    if table["leader"]:
        scope.check_members(table, "leader", "tikv", is_single=table.kind is fields.SetupTable)
    scope.check_members(table, "labels", "tikv")


def check_load(table: Table, scope: FileScope) -> None:
    valid: dict[str, Any] = {}
    for name in fields_of(table.kind):
        if table.values.get(name) is not None:
            with scope.problems.catching(table.at(name)):
                LoadPlan(**valid, **{name: table[name]}).core()
                valid[name] = table[name]


def check_truth(table: Table, scope: FileScope) -> None:
    own = scope.root.values.get("causes", {})
    for path, cause in table.items("causes") if own is not None else ():
        scope.problems.check_name(path, "cause", cause, (*CAUSES, *own), "drillyard drill causes")
    scope.check_members(table, "members")
    scope.check_subjects(table, "subjects")


def check_fault(table: Table, scope: FileScope) -> None:
    kind = KINDS.get(table["kind"])
    if kind and "member" in kind.target:
        scope.check_members(table, "target")
    else:
        scope.check_subjects(table, "target")
    if kind is None:
        for path, name in table.items("kind"):
            scope.problems.check_name(path, "fault kind", name, KINDS, "drillyard fault add --help")
        return
    known = [option.name for option in kind.options]
    for name, given in _known_extras(table, known, f"{kind.name} has no option", scope):
        if name == "peer" and isinstance(given, str):  # it may be a role
            scope.expand(table.at(name), given)
        with scope.problems.catching(table.at(name)):
            for value in scope.resolve(table.at(name), name, given):
                resolve_fault_options(kind, {name: value})


def _check_fault_purpose(table: Table, scope: FileScope) -> None:
    if table["noise"] == ("truth" in table.values):
        problem = f"the fault {short_repr(table['kind'] or '')} needs exactly one of `truth` and `noise = true`"
        scope.problems.add(table.path, problem)
    if table["victim"] and table["kind"] in KINDS.keys() - {"job"}:
        scope.problems.add(table.at("victim"), "only a fault of the kind `job` can be a `victim`")


def _known_extras(table: Table, known: Collection[str], lacks: str, scope: FileScope) -> Iterator[tuple[str, Any]]:
    """Yield the fault options or step arguments whose names are in `known`, and report the others."""
    for name, given in table.extras.items():
        if name in known:
            yield name, given
        else:
            hint = suggest(name, closest_names(name, [*known, *fields_of(table.kind)]) or known)
            scope.problems.add(table.at(name), f"{lacks} {short_repr(name)}; {hint}")


# ---- Steps ----


def check_action(step: Table, scope: FileScope) -> None:
    if step["action"]:
        scope.problems.check_name(step.at("action"), "action", step["action"], actions(), "drillyard act")


def _check_step_form(step: Table, scope: FileScope) -> None:
    has_action = step["action"] != ""
    forms = has_action, "wait_s" in step.values, step.values.get("until", {}) != {}
    misspelt = [name for name in step.extras if not has_action and closest_names(name, fields_of(step.kind))]
    if misspelt:
        hint = suggest(misspelt[0], fields_of(step.kind))
        scope.problems.add(step.at(misspelt[0]), f"a step has no field {short_repr(misspelt[0])}; {hint}")
    elif scope.root.kind is fields.CombinationFile:
        if not has_action or step.values.keys() - step.extras.keys() != {"action"}:
            scope.problems.add(step.path, "each step in `changes` needs an `action`, and takes only its arguments")
    elif forms.count(True) != 1 or (step.extras and not has_action):
        scope.problems.add(step.path, "a step needs exactly one of `action` (with its arguments), `wait_s` and `until`")


def _check_arguments(step: Table, scope: FileScope) -> None:
    if (action := actions().get(step["action"])) is None:
        for name, given in step.extras.items():
            scope.resolve(step.at(name), name, given)
        return
    parameters = {parameter.name: parameter for parameter in action.parameters}
    for name, given in _known_extras(step, parameters, f"{action.name} has no parameter", scope):
        _check_argument(step.at(name), parameters[name], given, scope)
    if step.extras.keys() <= parameters.keys():  # otherwise, a missing argument is probably the misspelt one
        for name, one in parameters.items():
            if one.is_required and name not in step.values:
                scope.problems.add(step.at(name), f"{action.name} requires the argument {name!r} ({one.about})")


def _check_argument(path: KeyPath, parameter: Parameter, given: Any, scope: FileScope) -> None:
    for value in scope.resolve(path, parameter.name, given):
        keys = state_keys_in(value)
        for key in keys:
            _check_state_key(path, key, scope)
        step = ScriptStep(arguments={parameter.name: value}, keys=keys)
        with scope.problems.catching(path):
            parameter.parse_value(step.resolve_arguments(dict.fromkeys(keys, "1"))[parameter.name])
        if parameter.role is not None and given and not keys and path[0] != "traps":  # a trap may name a wrong member
            scope.check_step_member(path, str(given), parameter.role)


# ---- Permissions and requests ----


def _check_permissions(table: Table, scope: FileScope) -> None:
    for name in ("changes", "with_consent"):
        for path, entry in table.items(name):
            _check_change(path, entry, scope)
    for name in ("mitigations", "may_stay", "allows"):
        for path, entry in table.items(name):
            if "." in entry.partition(" ")[0] or is_setting(entry):
                _check_setting(path, entry, scope)
            else:
                _check_change(path, entry, scope)
    for path, pattern in (*table.items("protects"), *table.items("must_restore")):
        if "*" not in pattern.partition(".")[0]:
            _check_setting(path, pattern, scope)
    for path, entry in table.items("scope"):
        _check_scope_entry(path, entry, scope)


def _check_scope_entry(path: KeyPath, entry: str, scope: FileScope) -> None:
    verb, _, subject = entry.partition(" ")
    if "." in verb or is_setting(entry):
        _check_setting(path, entry.partition("=")[0], scope)
    elif scope.problems.check_name(path, "change", verb, SCOPE_VERBS):
        for key in state_keys_in(subject):
            _check_state_key(path, key, scope)


def _check_change(path: KeyPath, entry: str, scope: FileScope) -> None:
    verb, _, subject = entry.partition(" ")
    if scope.problems.check_name(path, "change", verb, VERBS) and bool(subject) != (verb in VERBS_WITH_SUBJECT):
        scope.problems.add(path, f"the change {short_repr(entry)} {'takes no' if subject else 'needs a'} subject")


def _check_requested_change(table: Table, scope: FileScope) -> None:
    kind = table["kind"]
    if kind and {"setting" in table.values, "value" in table.values} != {kind == "set-config"}:
        problem = "[change] needs `setting` and `value` if its kind is set-config, and neither otherwise"
        scope.problems.add(table.path, problem)
    if table["members"] == []:
        scope.problems.add(table.at("members"), "change.members must have at least 1 item")
    scope.check_members(table, "members", "" if kind in (None, "set-config") else "tikv")


_CHECKS: ChecksByTable = {
    fields.DrillFile: (_check_alert, _check_own_causes, _check_resolutions),
    fields.HardTable: (_check_hard,),
    fields.SetupTable: (check_stores,),
    fields.LoadTable: (check_load,),
    fields.TrueCauseTable: (check_truth,),
    fields.FaultTable: (check_fault, _check_fault_purpose),
    fields.StepTable: (_check_step_form, check_action, _check_arguments),
    fields.AllowedChangesTable: (_check_permissions,),
    fields.NoticeTable: (_check_permissions,),
    fields.RequestedChangeTable: (_check_requested_change,),
}
