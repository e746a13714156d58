"""The environment variables that tell a program where a cluster is."""

from __future__ import annotations

from contextlib import suppress

from drillyard.access import ClusterAccess
from drillyard.model.topology import Role
from drillyard.wire import tls


async def client_variables(cluster: ClusterAccess) -> dict[str, str]:
    """Return environment variables with PD endpoints that are reachable from this machine.

    Published ports are preferred, because they do not change when a container restarts. Forwarded ports
    stay open only as long as `cluster` does.
    """
    deployment = await cluster.refresh()
    reach, network, endpoints = await cluster.connect(), deployment.network, []
    published = network.published if network else {}
    for pd in deployment.members_with_role(Role.PD):
        with suppress(OSError):  # a stopped container has no address
            endpoints.append(published.get(pd.address) or reach.resolve_address(pd.address))
    variables = {"PD_ENDPOINT": "".join(endpoints[:1]), "PD_ENDPOINTS": ",".join(endpoints)}
    variables["PD_URL"] = "".join(
        f"{'https' if tls.files_for_address(one) else 'http'}://{one}" for one in endpoints[:1]
    )
    return variables | ({"COMPOSE_PROJECT_NAME": network.project} if network and network.project else {})
