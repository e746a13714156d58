"""The standard gRPC health service, used by clients and load balancers.

The status is always SERVING, because a member does not listen until it is ready. As in PD and TiKV, the only known
service name is the empty string, which stands for the whole server.
"""

from __future__ import annotations

import asyncio

from drillyard.wire import health
from drillyard.wire.rpc import Handlers, RpcError, ServerStream, Status
from drillyard.wire.services import HEALTH

WatchStream = ServerStream[health.HealthCheckRequest, health.HealthCheckResponse]

_STATUS = health.HealthCheckResponse.ServingStatus


def handlers() -> Handlers:
    return {HEALTH.Check: check, HEALTH.Watch: watch}


async def check(request: health.HealthCheckRequest) -> health.HealthCheckResponse:
    if request.service:
        raise RpcError(Status.NOT_FOUND, "unknown service")
    return health.HealthCheckResponse(status=_STATUS.SERVING)


async def watch(stream: WatchStream) -> None:
    """Send the status once, since it never changes, and keep the stream open until either side closes it."""
    request = await stream.recv()
    known = request is not None and not request.service
    await stream.send(health.HealthCheckResponse(status=_STATUS.SERVING if known else _STATUS.SERVICE_UNKNOWN))
    await asyncio.get_running_loop().create_future()
