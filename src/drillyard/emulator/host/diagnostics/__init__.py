"""The Diagnostics gRPC service of PD and TiKV, which is imported on its first call."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from drillyard.emulator.host.data_directory import Kind
    from drillyard.emulator.host.logs import Logger
    from drillyard.emulator.host.storage import Storage
    from drillyard.wire.rpc import Handlers, LazyHandlers


def lazy_diagnostics(role: Kind, log: Logger, storage: Storage) -> LazyHandlers:
    def load_handlers() -> Handlers:
        from drillyard.emulator.host.diagnostics.log_search import LogSearch
        from drillyard.emulator.host.diagnostics.server_info import ServerInfo
        from drillyard.wire.diagnosticspb_services import DIAGNOSTICS

        return {
            DIAGNOSTICS.search_log: LogSearch(role, log.path).search,
            DIAGNOSTICS.server_info: ServerInfo(storage).describe,
        }

    return {"diagnosticspb.Diagnostics": load_handlers}
