"""Test that a virtual event loop reports unhandled exceptions."""

import asyncio

import pytest

from tests.support.virtual_hosts import new_server_host, on_virtual_host, run_on


def start_host():
    """Return a host, and a list that receives the types of the exceptions that it reports."""
    host, errors = new_server_host(), []
    host.set_exception_handler(lambda _, context: errors.append(type(context["exception"])))
    return host, errors


async def crash():
    await asyncio.sleep(0.1)
    raise ValueError("crashed")


async def stay_busy():
    for _ in range(30):
        await asyncio.sleep(0.1)


@on_virtual_host
async def test_a_crashed_task_is_reported_once():
    host, errors = start_host()
    host.create_task(crash())
    await run_on(host, stay_busy())
    assert errors == [ValueError]


@on_virtual_host
async def test_handled_exceptions_and_cancelled_tasks_are_not_reported():
    host, errors = start_host()
    host.call_later(0.05, host.create_task(crash()).cancel)
    with pytest.raises(ValueError, match="crashed"):
        await run_on(host, crash())
    await run_on(host, stay_busy())
    assert errors == []


@on_virtual_host
async def test_a_crashed_callback_is_reported_and_the_next_one_runs():
    host, events = start_host()
    host.call_soon(int, "not a number")
    host.call_soon(events.append, "next")
    await asyncio.sleep(0.001)
    assert events == [ValueError, "next"]


@on_virtual_host
async def test_a_killed_process_cancels_its_tasks_and_ignores_their_cleanup_errors():
    async def crash_during_cleanup():
        try:
            await asyncio.Future()
        finally:
            events.append("cleanup")
            raise ValueError("crashed")

    host, events = start_host()
    host.create_task(crash_during_cleanup())
    await run_on(host, stay_busy())
    host.close()
    await asyncio.sleep(3)
    assert events == ["cleanup"]


@on_virtual_host
async def test_a_crash_is_reported_although_the_host_has_nothing_else_to_do():
    host, errors = start_host()
    host.create_task(crash())
    await asyncio.sleep(1.2)
    assert errors == [ValueError]


@on_virtual_host
async def test_a_crash_is_reported_although_the_host_closes_soon_afterwards():
    host, errors = start_host()
    host.create_task(crash())
    await asyncio.sleep(0.2)
    host.close()
    assert errors == [ValueError]
