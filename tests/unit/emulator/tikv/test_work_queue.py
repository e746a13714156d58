"""The queue behind a nominal thread pool agrees with a simulation of its workers."""

from random import Random

import pytest

from drillyard.emulator.tikv.nominal_pools import WorkQueue


def simulate(tasks, workers):
    """Step through time, and return each task's start, and the pending tasks and work done at each tick."""
    waiting, running, starts, worked, ticks = [], [], [], 0, []
    for now in range(400):
        running = [end for end in running if end > now]
        waiting += [cost for at, cost in tasks if at == now]
        while waiting and len(running) < workers:
            running.append(now + waiting.pop(0))
            starts.append(now)
        ticks.append((len(waiting) + len(running), worked))
        worked += len(running)
    return starts, ticks


@pytest.mark.parametrize("seed", range(6))
def test_starts_lengths_and_cpu_time_are_those_of_real_workers(seed):
    chance, workers, queue = Random(seed), 1 + seed % 3, WorkQueue()
    tasks = sorted((chance.randrange(100), chance.randint(1, 9)) for _ in range(40))
    queue.resize(workers)
    starts, ticks = [], []
    for now in range(400):
        starts += [queue.add(now, cost) for at, cost in tasks if at == now]
        ticks.append((queue.pending(now)[0], queue.worked_s(now)))
    assert (starts, ticks) == simulate(tasks, workers)


def test_a_new_worker_starts_at_once_and_bytes_are_pending_until_a_task_ends():
    queue = WorkQueue()
    assert [queue.add(0, 2, 10), queue.add(0, 2, 20)] == [0, 2]
    queue.resize(2)
    assert queue.add(1, 2, 40) == 1
    assert [queue.pending(now) for now in (1, 2, 3, 4)] == [(3, 70), (2, 60), (1, 20), (0, 0)]
