"""PD's audit log, which records each mutating HTTP request before the request is handled."""

from __future__ import annotations

import re
import time

from drillyard.emulator.host.http import HttpRequest, json_bytes
from drillyard.emulator.pd.routes.base import V1, HttpRoute
from drillyard.system import environment

_SCHEDULER_CONFIG = "HandleSchedulerConfig"
_LABELS = {  # PD 8.1's service label for each audited route
    "POST /operators": "CreateOperator",
    "DELETE /operators": "DeleteOperators",
    "DELETE /operators/*": "DeleteOperatorByRegion",
    "POST /checker/*": "PauseOrResumeChecker",
    "POST /schedulers": "CreateScheduler",
    "DELETE /schedulers/*": "DeleteScheduler",
    "POST /schedulers/*": "PauseOrResumeScheduler",
    "POST /scheduler-config/*/config": _SCHEDULER_CONFIG,
    "POST /scheduler-config/*/roles": _SCHEDULER_CONFIG,
    "DELETE /scheduler-config/*/delete/*": _SCHEDULER_CONFIG,
    "POST /config": "SetConfig",
    "POST /config/schedule": "SetScheduleConfig",
    "POST /config/replicate": "SetReplicationConfig",
    "POST /config/label-property": "SetLabelPropertyConfig",
    "POST /config/cluster-version": "SetClusterVersion",
    "POST /config/replication-mode": "SetReplicationModeConfig",
    "POST /config/rules": "SetAllRules",
    "POST /config/rules/batch": "BatchRules",
    "POST /config/rule": "SetRule",
    "DELETE /config/rule/*/*": "DeleteRuleByGroup",
    "POST /config/rule_group": "SetGroupConfig",
    "DELETE /config/rule_group/*": "DeleteGroupConfig",
    "POST /config/placement-rule": "SetPlacementRules",
    "POST /config/placement-rule/*": "SetPlacementRuleByGroup",
    "DELETE /config/placement-rule/*": "DeletePlacementRuleByGroup",
    "POST /config/region-label/rule": "SetRegionLabelRule",
    "DELETE /config/region-label/rule/*": "DeleteRegionLabelRule",
    "PATCH /config/region-label/rules": "PatchRegionLabelRules",
    "DELETE /store/*": "DeleteStore",
    "POST /store/*/state": "SetStoreState",
    "POST /store/*/label": "SetStoreLabel",
    "DELETE /store/*/label": "DeleteStoreLabel",
    "POST /store/*/weight": "SetStoreWeight",
    "POST /store/*/limit": "SetStoreLimit",
    "DELETE /stores/remove-tombstone": "RemoveTombStone",
    "POST /stores/limit": "SetAllStoresLimit",
    "POST /stores/limit/scene": "SetStoreLimitScene",
    "POST /regions/accelerate-schedule": "AccelerateRegionsScheduleInRange",
    "POST /regions/accelerate-schedule/batch": "AccelerateRegionsScheduleInRanges",
    "POST /regions/scatter": "ScatterRegions",
    "POST /regions/split": "SplitRegions",
    "POST /members/name/*": "SetMemberPropertyByName",
    "DELETE /members/name/*": "DeleteMemberByName",
    "DELETE /members/id/*": "DeleteMemberByID",
    "POST /leader/resign": "ResignLeader",
    "POST /leader/transfer/*": "TransferLeader",
    "DELETE /admin/cache/region/*": "DeleteRegionCache",
    "DELETE /admin/cache/regions": "DeleteAllRegionCache",
    "DELETE /admin/storage/region/*": "DeleteRegionStorage",
    "POST /admin/persist-file/*": "SavePersistFile",
    "POST /admin/cluster/markers/snapshot-recovering": "MarkSnapshotRecovering",
    "DELETE /admin/cluster/markers/snapshot-recovering": "UnmarkSnapshotRecovering",
    "POST /admin/base-alloc-id": "RecoverAllocID",
    "POST /admin/log": "SetLogLevel",
    "POST /admin/reset-ts": "ResetTS",
    "POST /admin/unsafe/remove-failed-stores": "RemoveFailedStores",
    "POST /service-middleware/config": "SetServiceMiddlewareConfig",
    "DELETE /gc/safepoint/*": "DeleteGCSafePoint",
    "POST /tso/allocator/transfer/*": "TransferLocalTSOAllocator",
}
_PARAMETER = re.compile(r"\{\w+\}")


def service_label(route: HttpRoute) -> str:
    """Return the route's audit service label, or "" if the route is not audited."""
    return _LABELS.get(f"{route.method} {_PARAMETER.sub('*', route.pattern.removeprefix(V1))}", "")


def client_address(request: HttpRequest) -> tuple[str, str]:
    """Return the original client's host and port, even if another member forwarded the request."""
    host, port = (request.headers.get(f"x-forwarded-{part}", "").partition(",")[0].strip() for part in ("for", "port"))
    return (host, port) if host else request.client


def format_service_info(label: str, request: HttpRequest) -> str:
    host, port = client_address(request)
    fields = {
        "ServiceLabel": label,
        "Method": f"HTTP/{request.version}/{request.method}:{request.path}",
        "CallerID": request.headers.get("x-caller-id") or request.headers.get("component") or "anonymous",
        "IP": host,
        "Port": port,
        "StartTime": time.strftime("%Y-%m-%d %H:%M:%S %z %Z", environment.current().local_time(environment.now())),
        "URLParam": json_bytes(dict(sorted(request.query.items()))).decode(),
        "BodyParam": request.body.decode(errors="replace"),
    }
    return "{" + ", ".join(f"{name}:{value}" for name, value in fields.items()) + "}"
