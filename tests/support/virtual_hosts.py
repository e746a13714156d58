"""Runs a test's steps on a virtual network that has no cluster."""

import asyncio
from functools import wraps

from drillyard.runtimes.virtual.loop import VirtualEnvironment, VirtualScheduler
from drillyard.runtimes.virtual.network import SUBNET, VirtualHost, VirtualNetwork

CLIENT, SERVER = f"{SUBNET}1", f"{SUBNET}2"
TIMEOUT_S = 600  # in virtual time


def on_virtual_host(test):
    """Run an async test on the host `CLIENT`. An unhandled exception on any host fails the test."""

    @wraps(test)
    def run(*args, **kwargs):
        schedule, errors = VirtualScheduler(), []
        host = VirtualHost(schedule, VirtualEnvironment(schedule, 1, CLIENT), CLIENT, VirtualNetwork())
        host.set_exception_handler(lambda _, context: errors.append(context))
        task = host.create_task(asyncio.wait_for(test(*args, **kwargs), TIMEOUT_S))
        task.add_done_callback(lambda _: host.close())
        while schedule.can_advance:
            schedule.advance(100)
        task.result()
        assert not errors

    return run


def new_server_host():
    """Add a host with the address `SERVER` to the network. It is closed when the calling task ends."""
    client = asyncio.get_running_loop()
    host = VirtualHost(client.schedule, VirtualEnvironment(client.schedule, 2, SERVER), SERVER, client.network)
    host.set_exception_handler(lambda _, context: client.call_exception_handler(context))
    asyncio.current_task().add_done_callback(lambda _: host.close())
    return host


async def run_on(host, work):
    """Run a coroutine on another host and return its result."""
    finished = asyncio.get_running_loop().create_future()
    host.create_task(work).add_done_callback(finished.set_result)
    return (await finished).result()


def now():
    return asyncio.get_running_loop().time()
