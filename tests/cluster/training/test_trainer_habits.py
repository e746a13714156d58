"""Whatever a trainer does, an episode leaves no process and no file behind."""

import gc
import os
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import psutil
import pytest

import drillyard
from tests.support.episodes import are_gone, directories_of, episode_processes, repair_calls, wait_for_alert
from tests.support.waiting import until

TRAINER = """
import os, signal, socket, sys, time
import drillyard
socket.setdefaulttimeout(0.001)
env = drillyard.Environment("store-lost")
env.reset(seed=1)
if not (loader := os.fork()):  # like a data loader, which outlives its parent
    print(env.step("members").is_void, flush=True)
    del env
    sys.stdin.read()
    os._exit(0)
time.sleep(1)
print(env.step("members").is_error, loader, flush=True)
signal.signal(signal.SIGUSR1, lambda *_: sys.exit(0))
print("ready", flush=True)
time.sleep(300)
"""


def running_episode():
    until(lambda: len(episode_processes()) == 3)  # the trial, its supervisor, and the process that holds its tape
    processes = episode_processes()
    (directory,) = directories_of(processes)
    return processes, {directory}


@pytest.fixture
def env():
    with drillyard.Environment("store-lost") as opened:
        opened.reset(seed=1)
        yield opened


@pytest.mark.parametrize("ending", ["reset", "finish", "close"])
def test_an_episode_that_ends_leaves_nothing(env, ending):
    processes, directories = running_episode()
    getattr(env, ending)()
    assert are_gone([], directories)
    until(lambda: are_gone(processes, directories))


def test_an_environment_that_is_dropped_leaves_nothing():
    env = drillyard.Environment("store-lost")
    env.reset(seed=1)
    processes, directories = running_episode()
    del env
    gc.collect()
    until(lambda: are_gone(processes, directories))


@pytest.mark.parametrize("number", [signal.SIGUSR1, signal.SIGTERM, signal.SIGKILL])
def test_a_trainer_that_exits_or_is_killed_leaves_nothing(tmp_path, number):
    variables = os.environ | {"DRILLYARD_HOME": str(tmp_path / "home"), "TMPDIR": str(tmp_path)}
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([sys.executable, "-c", TRAINER], env=variables, text=True, **pipes) as trainer:
        try:
            lines = sorted(trainer.stdout.readline().split() for _ in range(3))
            assert [words[0] for words in lines] == ["False", "True", "ready"]
            processes = [one for one in psutil.Process(trainer.pid).children(True) if one.pid != int(lines[0][1])]
            directories = directories_of(processes)
            assert len(processes) == 4
            trainer.send_signal(number)
            until(lambda: are_gone(processes, directories))
        finally:
            trainer.kill()
    assert list(tmp_path.iterdir()) == []


def test_an_episode_whose_process_is_killed_is_void(env):
    processes, directories = running_episode()
    max(processes, key=lambda one: one.num_threads()).kill()

    step = env.step("members")

    assert (step.is_error, step.done, step.is_void, step.reward) == (True, True, True, None)
    assert env.grade.reasons[0].startswith("the trial process was killed by signal 9")
    until(lambda: are_gone(processes, directories))
    assert env.reset(seed=1)


def test_a_step_that_is_interrupted_makes_the_episode_void(env):
    def interrupt(*_):
        raise KeyboardInterrupt

    before = signal.signal(signal.SIGVTALRM, interrupt)
    timer = threading.Timer(0.05, signal.pthread_kill, (threading.get_ident(), signal.SIGVTALRM))
    processes, directories = running_episode()
    trial = max(processes, key=lambda one: one.num_threads())
    resume = threading.Timer(1, trial.resume)
    try:
        trial.suspend()
        timer.start()
        resume.start()
        with pytest.raises(KeyboardInterrupt):
            env.step("members")
    finally:
        resume.join()
        signal.signal(signal.SIGVTALRM, before)
    assert env.step("members").is_void
    until(lambda: are_gone(processes, directories))


def test_threads_get_their_own_responses(env):
    members = ["pd0", "pd1", "pd2", "tikv0", "tikv1", "tikv2"] * 2
    with ThreadPoolExecutor(6) as pool:
        steps = list(pool.map(lambda member: env.step("logs", {"member": f"{member}9"}), members))
    assert all(f"{member}9" in step.text for member, step in zip(members, steps, strict=True))


def test_an_episode_outlives_the_thread_that_started_it():
    def start(seed):
        env = drillyard.Environment("store-lost")
        env.reset(seed)
        return env

    with ThreadPoolExecutor(2) as pool:
        environments = list(pool.map(start, (1, 2)))
    for env in environments:
        (member,) = wait_for_alert(env)["members"]
        assert [env.step(*call) for call in repair_calls(member)][-1].reward == 1


def test_close_ends_a_step_that_another_thread_waits_for():
    with drillyard.Environment("shift-1") as env, ThreadPoolExecutor(1) as pool:
        env.reset(seed=1)
        finishing = pool.submit(env.step, "done")
        until(lambda: env.calls)
        env.close()
        assert finishing.result().is_void
