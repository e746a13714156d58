"""The classes that the Python API of ba2a10a takes, returns or raises, imported from where that release had them."""

from drillyard.drills.run import GradedTrial
from drillyard.errors import Busy, DrillyardError, EvidenceLost, ExecutableUnusable, KeeperFailed, Misuse, NoSuchDeployment, NoSuchMember, NotServed, NotSupported, PlanDiffers, PlanUnreadable, PortTaken, RuntimeRefusal, StartRefused, WrongState
from drillyard.faces.api import Cluster, NotReady, SyncCluster, SyncLoad, Wanted, Yard
from drillyard.faults.fault import Fault, Injected
from drillyard.flows.conformance.table import Check, ConformanceReport, Result, Row
from drillyard.flows.inspect import Connection, Listing, LogLine, Standing
from drillyard.flows.measure import Order, OutageReport
from drillyard.judge.ends import Cause
from drillyard.judge.grading import Clocks, Grade, GradeResult
from drillyard.judge.incidents import Change, Finding, Incident, IncidentEvent, Symptom
from drillyard.judge.outage import Gap, Move, Outage, Strike
from drillyard.judge.readiness import Gate, Lack, Readiness, Status, Verdict
from drillyard.judge.survivability import Loss, Margin, Quorums, Survivability
from drillyard.ledger import Intent, opened
from drillyard.load.control import LoadEnd, Running
from drillyard.load.plan import LoadPlan
from drillyard.load.properties import Core
from drillyard.operators.actions import ACTIONS, Cost, Failed, Hands, MemberView, View
from drillyard.operators.causes import CAUSES
from drillyard.operators.desk import Desk, Page
from drillyard.operators.door import Answer, Door, Outcome, Policy, Prediction, Request
from drillyard.operators.table import Operator
from drillyard.report import Diagnosis, DownReport, Ending, Entry, GateRow, Happened, Listener, MemberRow, Picture, ProofReport, Report, ResetReport, Saved, Trouble
from drillyard.runtimes.contract import Operation
from drillyard.tape import Kind, TapeEvent
from drillyard.topology import Profile, Role, Topology, TopologyError
from drillyard.topology_file import parse_topology
from drillyard.watch.watcher import Health
