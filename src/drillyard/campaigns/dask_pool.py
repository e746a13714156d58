"""Runs trials on Dask workers. Requires the `dask` extra.

When a task is cancelled or its client disconnects, Dask marks the task as cancelled but lets it keep running. Each
trial therefore polls the state of its own Dask task. If a worker is killed, Dask reruns the worker's task, and only
the result that reaches the client is kept.
"""

from __future__ import annotations

import asyncio
import logging
import re
from collections.abc import Callable, Iterator
from concurrent.futures import CancelledError, Executor, Future
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeVar

from distributed import Client, KilledWorker, Reschedule, Security, get_worker

from drillyard import __version__
from drillyard.campaigns.executors import TrialPool
from drillyard.campaigns.process import TrialLost, run_cancellable_attempt
from drillyard.campaigns.records import TrialJob
from drillyard.errors import Misuse, RuntimeRefusal
from drillyard.inputs.limits import short_repr

T = TypeVar("T")
CONNECT_TIMEOUT_S = 15.0
DEFAULT_QUEUED_TRIALS = 1000  # trials to keep queued at the scheduler, so that workers that join later have work


@dataclass(frozen=True, slots=True)
class DaskTlsFiles:
    """TLS files for connecting to the scheduler. If none are given, Dask's own configuration is used."""

    ca_file: str | None = None
    cert: str | None = None
    key: str | None = None

    def security(self) -> Security:
        given = {"tls_ca_file": self.ca_file, "tls_client_cert": self.cert, "tls_client_key": self.key}
        for path in filter(None, given.values()):
            if not Path(path).is_file():
                raise Misuse(
                    f"the TLS file {path} does not exist", "pass the same files that you use with Dask's own commands"
                )
        if any(given.values()) and not (self.ca_file and self.cert):
            raise Misuse("TLS needs both a CA file and a certificate", "pass --tls-ca-file and --tls-cert")
        return Security(**{name: path for name, path in given.items() if path})


@contextmanager
def open_dask_pool(
    address: str, tls: DaskTlsFiles, jobs: int | None, notify: Callable[[str], None]
) -> Iterator[TrialPool]:
    """Connect to a Dask scheduler and yield a pool for it. Leaving the block cancels any running trials.

    Raises RuntimeRefusal if the connection fails.
    """
    if not re.fullmatch(r"((tcp|tls)://)?[^/\s]+:\d+", address):
        raise Misuse(f"{short_repr(address)} is not a valid scheduler address", "use the form tls://HOST:8786")
    for name in ("distributed", "distributed.client"):
        logging.getLogger(name).setLevel(logging.CRITICAL)  # Dask also raises the errors that it logs
    try:
        client = Client(address, security=tls.security(), timeout=CONNECT_TIMEOUT_S, set_as_default=False)
    except (OSError, RuntimeError, TypeError, ValueError) as error:
        fix = (
            "check that the scheduler is running; for TLS, use a tls:// address with --tls-ca-file, --tls-cert "
            "and --tls-key"
        )
        raise RuntimeRefusal(f"cannot connect to the Dask scheduler at {address}: {error}", fix) from error
    with client:
        if not client.nthreads():
            notify("the scheduler has no workers; trials will start when a worker joins")
        yield TrialPool(DaskExecutor(client), _run_attempt_on_worker, jobs or DEFAULT_QUEUED_TRIALS)


class DaskExecutor(Executor):
    """A Dask-backed executor that guarantees that every future completes.

    Dask's built-in executor leaves a future pending forever if the future's result cannot be fetched.
    """

    def __init__(self, client: Client) -> None:
        self._client = client
        self._tasks: dict[str, object] = {}  # keep references, because Dask drops unreferenced tasks

    def submit(self, fn: Callable[..., T], /, *args: Any, **kwargs: Any) -> Future[T]:
        future = Future[T]()

        def on_done(task: Any) -> None:
            if future.set_running_or_notify_cancel():
                try:
                    future.set_result(task.result())
                except (Exception, asyncio.CancelledError) as error:
                    future.set_exception(_translate_error(error))
            del self._tasks[task.key]

        try:
            task = self._client.submit(fn, *args, pure=False, **kwargs)
        except Exception as error:  # a closed Dask client raises a direct subclass of Exception
            raise _translate_error(error) from error
        self._tasks[task.key] = task
        task.add_done_callback(on_done)
        return future


def _translate_error(error: BaseException) -> Exception:
    if isinstance(error, TrialLost | RuntimeRefusal):
        return error
    if isinstance(error, KilledWorker):
        return TrialLost("every worker that tried to run the trial died")
    if isinstance(error, CancelledError | asyncio.CancelledError):
        return RuntimeRefusal("the scheduler disconnected or cancelled a trial", "run the same command to resume")
    fix = (
        f"check that the scheduler and all workers have drillyard {__version__} with the `dask` extra, then run "
        "the same command to resume"
    )
    return RuntimeRefusal(f"Dask cannot run a trial: {str(error).strip() or type(error).__name__}", fix)


def _run_attempt_on_worker(job: TrialJob) -> dict[str, str]:
    worker = get_worker()
    task = worker.state.tasks[worker.get_current_task()]
    if not (
        files := run_cancellable_attempt(
            job, lambda: task.state != "cancelled" and not worker.status.name.startswith("clos")
        )
    ):
        raise Reschedule  # the worker is shutting down, or the task was cancelled and Dask will drop it
    return files
