"""Imports every public name of 3817b689 from the module that defined it, and the entry points of that release."""

from drillyard.actions.cost import Cost
from drillyard.actions.executor import ActionExecutor
from drillyard.actions.requests import Answer
from drillyard.actions.requests import Outcome
from drillyard.actions.requests import Policy
from drillyard.actions.requests import Prediction
from drillyard.actions.requests import Request
from drillyard.drills.grading import Clocks
from drillyard.drills.grading import Grade
from drillyard.drills.grading import GradeResult
from drillyard.drills.grading import Score
from drillyard.drills.replay import Replay
from drillyard.drills.run import GradedTrial
from drillyard.errors import Busy
from drillyard.errors import DrillyardError
from drillyard.errors import EvidenceLost
from drillyard.errors import ExecutableUnusable
from drillyard.errors import KeeperFailed
from drillyard.errors import Misuse
from drillyard.errors import NoSuchDeployment
from drillyard.errors import NoSuchMember
from drillyard.errors import NotAllowed
from drillyard.errors import NotServed
from drillyard.errors import NotSupported
from drillyard.errors import OtherRelease
from drillyard.errors import PlanDiffers
from drillyard.errors import PlanUnreadable
from drillyard.errors import PortTaken
from drillyard.errors import RuntimeRefusal
from drillyard.errors import StartRefused
from drillyard.errors import WrongState
from drillyard.faces.api import DEFAULT_NAME
from drillyard.faces.api.blocking import SyncCluster
from drillyard.faces.api.blocking import SyncLoad
from drillyard.faces.api.blocking import cluster_sync
from drillyard.faces.api.context import NotReady
from drillyard.faces.api.context import cluster
from drillyard.faces.api.handle import Cluster
from drillyard.faces.api.wanted import Wanted
from drillyard.faces.api.yard import Yard
from drillyard.faults.fault import Fault
from drillyard.faults.fault import Injected
from drillyard.faults.ledger import FaultState
from drillyard.flows.conformance.table import Check
from drillyard.flows.conformance.table import ConformanceReport
from drillyard.flows.conformance.table import Result
from drillyard.flows.conformance.table import Row
from drillyard.flows.inspect import Connection
from drillyard.flows.inspect import Listing
from drillyard.flows.inspect import LogLine
from drillyard.flows.inspect import Standing
from drillyard.flows.measure import Order
from drillyard.flows.measure import OutageReport
from drillyard.judge.causes.cause import Cause
from drillyard.judge.incidents import Change
from drillyard.judge.incidents import Finding
from drillyard.judge.incidents import Incident
from drillyard.judge.incidents import IncidentEvent
from drillyard.judge.incidents import Symptom
from drillyard.judge.outage import Gap
from drillyard.judge.outage import Move
from drillyard.judge.outage import Outage
from drillyard.judge.outage import Strike
from drillyard.judge.readiness import Gate
from drillyard.judge.readiness import Lack
from drillyard.judge.readiness import Readiness
from drillyard.judge.readiness import Status
from drillyard.judge.readiness import Verdict
from drillyard.judge.report import Diagnosis
from drillyard.judge.report import DownReport
from drillyard.judge.report import Ending
from drillyard.judge.report import Entry
from drillyard.judge.report import GateRow
from drillyard.judge.report import Happened
from drillyard.judge.report import Listener
from drillyard.judge.report import MemberRow
from drillyard.judge.report import Picture
from drillyard.judge.report import ProofReport
from drillyard.judge.report import Report
from drillyard.judge.report import ResetReport
from drillyard.judge.report import Saved
from drillyard.judge.report import Trouble
from drillyard.judge.survivability import Loss
from drillyard.judge.survivability import Margin
from drillyard.judge.survivability import Quorums
from drillyard.judge.survivability import Survivability
from drillyard.load.control import LoadEnd
from drillyard.load.control import Running
from drillyard.load.plan import LoadPlan
from drillyard.load.properties import Core
from drillyard.model.deployment import Operation
from drillyard.model.deployment import TiFlashStore
from drillyard.model.tape import ActionEvent
from drillyard.model.tape import ClaimEvent
from drillyard.model.tape import CrashEvent
from drillyard.model.tape import DiagnosisEvent
from drillyard.model.tape import EndEvent
from drillyard.model.tape import FaultEvent
from drillyard.model.tape import HealthEvent
from drillyard.model.tape import Kind
from drillyard.model.tape import Limits
from drillyard.model.tape import LoadEvent
from drillyard.model.tape import PageEvent
from drillyard.model.tape import ReadyEvent
from drillyard.model.tape import TapeEvent
from drillyard.model.tape import TrialEvent
from drillyard.model.tape import Truth
from drillyard.model.topology import TopologyError
from drillyard.operators.session import OperatorSession
from drillyard.operators.session import Page
from drillyard.operators.table import Operator
from drillyard.operators.table import OperatorOptions
from drillyard.watch.watcher import Health
from drillyard.faces.cli import app, main
from drillyard.faces.pytest_plugin import fresh_tikv_cluster, tikv_client, tikv_cluster, tikv_cluster_options
from drillyard.load import BadPlan, Line, LoadEnd, LoadFailed, LoadPlan, Running, running
from drillyard.load.history import Entry, History, HistoryLost, about, entries
from drillyard.model.deployment import Network
from drillyard.model.expected import Allowed, Closing, Expected, Goal, Grading, Objective

for module in ("drillyard", "drillyard.faces.api"):
    star_imported = {}
    exec(f"from {module} import *", star_imported)
    assert star_imported["Wanted"] is Wanted and star_imported["Standing"] is Standing
