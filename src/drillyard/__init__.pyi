# Generated from `__all__` by `./yard docs pages`.
# fmt: off
# isort: skip_file

from drillyard.actions.cost import ActionCost as ActionCost
from drillyard.actions.executor import ActionExecutor as ActionExecutor
from drillyard.actions.requests import ActionResult as ActionResult
from drillyard.actions.requests import Outcome as Outcome
from drillyard.actions.requests import Policy as Policy
from drillyard.actions.requests import Prediction as Prediction
from drillyard.actions.requests import Request as Request
from drillyard.api.campaigns import load_campaign as load_campaign
from drillyard.api.campaigns import read_tape as read_tape
from drillyard.api.suites import list_drills as list_drills
from drillyard.campaigns.records import TrialKey as TrialKey
from drillyard.campaigns.records import TrialResult as TrialResult
from drillyard.campaigns.summary import CampaignSummary as CampaignSummary
from drillyard.campaigns.summary import CampaignTrial as CampaignTrial
from drillyard.campaigns.summary import OperatorComparison as OperatorComparison
from drillyard.campaigns.summary import OperatorStats as OperatorStats
from drillyard.drills.reports.statistics import ScoreComparison as ScoreComparison
from drillyard.drills.grading.charges import Charges as Charges
from drillyard.drills.grading.prices.items import PriceCategory as PriceCategory
from drillyard.drills.grading.prices.items import PricedItem as PricedItem
from drillyard.drills.grading.results import TrialTimes as TrialTimes
from drillyard.drills.grading.results import Grade as Grade
from drillyard.drills.grading.results import GradeResult as GradeResult
from drillyard.drills.grading.results import Score as Score
from drillyard.drills.replay import Replay as Replay
from drillyard.drills.run import GradedTrial as GradedTrial
from drillyard.errors import Busy as Busy
from drillyard.errors import OutOfDiskSpace as OutOfDiskSpace
from drillyard.errors import ExecutableUnusable as ExecutableUnusable
from drillyard.errors import KeeperFailed as KeeperFailed
from drillyard.errors import NoSuchDeployment as NoSuchDeployment
from drillyard.errors import NoSuchMember as NoSuchMember
from drillyard.errors import NotAllowed as NotAllowed
from drillyard.errors import NotSupported as NotSupported
from drillyard.errors import OtherRelease as OtherRelease
from drillyard.errors import PlanDiffers as PlanDiffers
from drillyard.errors import PlanUnreadable as PlanUnreadable
from drillyard.errors import PortTaken as PortTaken
from drillyard.errors import StartRefused as StartRefused
from drillyard.errors import WrongState as WrongState
from drillyard.api.cluster_handle import Cluster as Cluster
from drillyard.health.findings.finding import ClusterFinding as ClusterFinding
from drillyard.health.findings.finding import UncheckedRule as UncheckedRule
from drillyard.health.findings.finding import Severity as Severity
from drillyard.operations.status import Connection as Connection
from drillyard.api import DEFAULT_NAME as DEFAULT_NAME
from drillyard.health.report import Diagnosis as Diagnosis
from drillyard.health.report import DownReport as DownReport
from drillyard.errors import DrillyardError as DrillyardError
from drillyard.health.report import ReportOutcome as ReportOutcome
from drillyard.errors import EvidenceLost as EvidenceLost
from drillyard.health.report import ProgressListener as ProgressListener
from drillyard.operations.status import DeploymentList as DeploymentList
from drillyard.operations.status import LogLine as LogLine
from drillyard.health.report import MemberRow as MemberRow
from drillyard.errors import Misuse as Misuse
from drillyard.api.context import NotReady as NotReady
from drillyard.errors import NotServed as NotServed
from drillyard.model.deployment import Operation as Operation
from drillyard.health.report import ProofReport as ProofReport
from drillyard.health.report import Report as Report
from drillyard.health.report import ResetReport as ResetReport
from drillyard.errors import RuntimeRefusal as RuntimeRefusal
from drillyard.operations.status import DeploymentStatus as DeploymentStatus
from drillyard.health.survivability import Survivability as Survivability
from drillyard.api.blocking import SyncCluster as SyncCluster
from drillyard.api.blocking import SyncLoad as SyncLoad
from drillyard.model.topology import TopologyError as TopologyError
from drillyard.api.options import ClusterOptions as ClusterOptions
from drillyard.api.yard import Yard as Yard
from drillyard.api.context import cluster as cluster
from drillyard.api.blocking import cluster_sync as cluster_sync
from drillyard.faults.fault import Fault as Fault
from drillyard.faults.fault import InjectedFault as InjectedFault
from drillyard.faults.ledger import FaultState as FaultState
from drillyard.conformance.results import ConformanceCheck as ConformanceCheck
from drillyard.conformance.results import ConformanceReport as ConformanceReport
from drillyard.conformance.results import ConformanceResult as ConformanceResult
from drillyard.conformance.results import ConformanceRow as ConformanceRow
from drillyard.operations.measure_outage import OutageRequest as OutageRequest
from drillyard.operations.measure_outage import OutageReport as OutageReport
from drillyard.health.causes.cause import Cause as Cause
from drillyard.health.incidents import IncidentChange as IncidentChange
from drillyard.health.incidents import Finding as Finding
from drillyard.health.incidents import Incident as Incident
from drillyard.health.incidents import IncidentEvent as IncidentEvent
from drillyard.health.incidents import Symptom as Symptom
from drillyard.health.outage import ServiceGap as ServiceGap
from drillyard.health.outage import LeaderMove as LeaderMove
from drillyard.health.outage import Outage as Outage
from drillyard.health.outage import Disruption as Disruption
from drillyard.health.checks import HealthCheck as HealthCheck
from drillyard.health.checks import UnmetCondition as UnmetCondition
from drillyard.health.checks import Readiness as Readiness
from drillyard.health.checks import CheckStatus as CheckStatus
from drillyard.health.checks import Verdict as Verdict
from drillyard.health.report import TimelineEntry as TimelineEntry
from drillyard.health.report import HealthCheckRow as HealthCheckRow
from drillyard.health.report import EventKind as EventKind
from drillyard.health.report import ClusterStatus as ClusterStatus
from drillyard.health.report import SavedEvidence as SavedEvidence
from drillyard.health.report import Problem as Problem
from drillyard.health.survivability import CriticalMember as CriticalMember
from drillyard.health.survivability import FailureTolerance as FailureTolerance
from drillyard.health.survivability import LostQuorums as LostQuorums
from drillyard.load.control import LoadResult as LoadResult
from drillyard.load.control import RunningLoad as RunningLoad
from drillyard.load.plan import LoadPlan as LoadPlan
from drillyard.operations.chaos import ChaosFault as ChaosFault
from drillyard.operations.chaos import ChaosLog as ChaosLog
from drillyard.load.properties import WorkloadProperties as WorkloadProperties
from drillyard.model.deployment import TiFlashStore as TiFlashStore
from drillyard.model.drill_expectations import Resolution as Resolution
from drillyard.model.tape import ActionEvent as ActionEvent
from drillyard.model.tape import ResolutionEvent as ResolutionEvent
from drillyard.model.tape import CrashEvent as CrashEvent
from drillyard.model.tape import DetectionEvent as DetectionEvent
from drillyard.model.tape import DiagnosisEvent as DiagnosisEvent
from drillyard.model.tape import EndEvent as EndEvent
from drillyard.model.tape import FaultEvent as FaultEvent
from drillyard.model.tape import HealthEvent as HealthEvent
from drillyard.model.tape import HintEvent as HintEvent
from drillyard.model.tape import TapeEventKind as TapeEventKind
from drillyard.model.tape import TimeLimits as TimeLimits
from drillyard.model.tape import LoadEvent as LoadEvent
from drillyard.model.tape import AlertEvent as AlertEvent
from drillyard.model.tape import ReadyEvent as ReadyEvent
from drillyard.model.tape import TapeEvent as TapeEvent
from drillyard.model.tape import TrialEvent as TrialEvent
from drillyard.model.tape import GroundTruth as GroundTruth
from drillyard.operators.session import OperatorSession as OperatorSession
from drillyard.operators.session import Alert as Alert
from drillyard.operators.registry import Operator as Operator
from drillyard.operators.registry import OperatorOptions as OperatorOptions
from drillyard.training.async_environment import AsyncEnvironment as AsyncEnvironment
from drillyard.training.environment import Environment as Environment
from drillyard.training.environment import VoidTrial as VoidTrial
from drillyard.training.episode_tape import EpisodeTape as EpisodeTape
from drillyard.training.steps import Step as Step
from drillyard.training.steps import ToolCall as ToolCall
from drillyard.watch.finding_tracker import FindingsUpdate as FindingsUpdate
from drillyard.watch.finding_tracker import FindingEvent as FindingEvent
from drillyard.watch.finding_tracker import TrackedFinding as TrackedFinding
from drillyard.watch.watcher import Health as Health

Cost = ActionCost
Door = ActionExecutor
Answer = ActionResult
Page = Alert
PageEvent = AlertEvent
Status = CheckStatus
Wanted = ClusterOptions
Picture = ClusterStatus
Check = ConformanceCheck
Result = ConformanceResult
Row = ConformanceRow
Loss = CriticalMember
Listing = DeploymentList
Standing = DeploymentStatus
Strike = Disruption
Happened = EventKind
Margin = FailureTolerance
Truth = GroundTruth
Gate = HealthCheck
GateRow = HealthCheckRow
Change = IncidentChange
Injected = InjectedFault
Move = LeaderMove
LoadEnd = LoadResult
Quorums = LostQuorums
Desk = OperatorSession
Order = OutageRequest
Trouble = Problem
Listener = ProgressListener
Ending = ReportOutcome
Closing = Resolution
ClaimEvent = ResolutionEvent
Running = RunningLoad
Saved = SavedEvidence
Gap = ServiceGap
Kind = TapeEventKind
Limits = TimeLimits
Entry = TimelineEntry
Clocks = TrialTimes
Lack = UnmetCondition
Core = WorkloadProperties

__version__: str
