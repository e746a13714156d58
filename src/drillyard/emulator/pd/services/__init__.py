"""PD's less commonly used gRPC services, with one module per topic.

Each service is imported on first use. Most clusters need few of them, and importing them all would add to every
member's startup time and memory use.
"""

from __future__ import annotations

from drillyard.emulator.pd.member import PdMember
from drillyard.emulator.pd.metrics import CallMetrics
from drillyard.emulator.pd.proposals import ProposalForwarder
from drillyard.wire.rpc import Handlers, LazyHandlers

ETCD_SERVICES = ("KV", "Watch", "Lease", "Cluster", "Maintenance", "Auth")


def lazy_services(member: PdMember, proposals: ProposalForwarder, calls: CallMetrics) -> LazyHandlers:
    """Return a lazy handler factory for each service, keyed by the full gRPC service name."""

    def load_etcd_handlers() -> Handlers:
        from drillyard.emulator.pd.services.etcd import EtcdService

        return calls.instrument(EtcdService(member, proposals).handlers())

    def load_pd_handlers() -> Handlers:
        from drillyard.emulator.pd.services.cluster import ClusterService
        from drillyard.emulator.pd.services.etcd_access import EtcdAccess
        from drillyard.emulator.pd.services.gc import GcService
        from drillyard.emulator.pd.services.global_config import GlobalConfigService
        from drillyard.emulator.pd.services.regions import RegionService

        keys = EtcdAccess(member, proposals)
        services = (
            GcService(member),
            RegionService(member),
            ClusterService(member, keys),
            GlobalConfigService(member, keys),
        )
        return calls.instrument(
            {method: handle for service in services for method, handle in service.handlers().items()}
        )

    def load_keyspace_handlers() -> Handlers:
        from drillyard.emulator.pd.services.keyspaces import KeyspaceService

        return calls.instrument(KeyspaceService(member).handlers())

    def load_meta_storage_handlers() -> Handlers:
        from drillyard.emulator.pd.services.etcd_access import EtcdAccess
        from drillyard.emulator.pd.services.meta_storage import MetaStorageService

        return calls.instrument(MetaStorageService(member, EtcdAccess(member, proposals)).handlers())

    def load_resource_handlers() -> Handlers:
        from drillyard.emulator.pd.services.etcd_access import EtcdAccess
        from drillyard.emulator.pd.services.resources import ResourceService

        return calls.instrument(ResourceService(member, EtcdAccess(member, proposals)).handlers())

    return {
        **{f"etcdserverpb.{name}": load_etcd_handlers for name in ETCD_SERVICES},
        "pdpb.PD": load_pd_handlers,
        "keyspacepb.Keyspace": load_keyspace_handlers,
        "meta_storagepb.MetaStorage": load_meta_storage_handlers,
        "resource_manager.ResourceManager": load_resource_handlers,
    }
