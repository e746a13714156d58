"""Trials on the workers of a Dask scheduler. Needs the extra `dask`.

Rules: Dask does not interrupt a task that is cancelled, or whose client is gone. It only marks it, so each attempt
watches its own mark. Dask repeats the task of a worker that was killed; only the result that arrives is kept.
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
from drillyard.campaigns.executors import Pool
from drillyard.campaigns.process import TrialLost, attempt_while
from drillyard.campaigns.records import TrialJob
from drillyard.errors import Misuse, RuntimeRefusal
from drillyard.inputs.limits import quoted

T = TypeVar("T")
CONNECT_S = 15.0
QUEUED = 1000  # trials at the scheduler, so that workers that join later find work


@dataclass(frozen=True, slots=True)
class Tls:
    """Without any file, Dask's own configuration decides."""

    ca_file: str | None = None
    cert: str | None = None
    key: str | None = None

    def security(self) -> Security:
        given = {"tls_ca_file": self.ca_file, "tls_client_cert": self.cert, "tls_client_key": self.key}
        for path in filter(None, given.values()):
            if not Path(path).is_file():
                raise Misuse(f"there is no file {path}", "give the files that Dask's own commands take")
        if any(given.values()) and not (self.ca_file and self.cert):
            raise Misuse("TLS needs an authority and a certificate", "give --tls-ca-file and --tls-cert")
        return Security(**{name: path for name, path in given.items() if path})


@contextmanager
def on_scheduler(address: str, tls: Tls, jobs: int | None, notify: Callable[[str], None]) -> Iterator[Pool]:
    """The end of the block cancels the trials that run. Raises RuntimeRefusal."""
    if not re.fullmatch(r"((tcp|tls)://)?[^/\s]+:\d+", address):
        raise Misuse(f"{quoted(address)} is not the address of a scheduler", "write it as tls://HOST:8786")
    for name in ("distributed", "distributed.client"):
        logging.getLogger(name).setLevel(logging.CRITICAL)  # its errors come as exceptions, too
    try:
        client = Client(address, security=tls.security(), timeout=CONNECT_S, set_as_default=False)
    except (OSError, RuntimeError, TypeError, ValueError) as error:
        fix = "see that it runs; with TLS, write tls:// and give --tls-ca-file, --tls-cert and --tls-key"
        raise RuntimeRefusal(f"the scheduler {address} cannot be used: {error}", fix) from error
    with client:
        if not client.nthreads():
            notify("the scheduler has no worker; the trials wait for one")
        yield Pool(DaskExecutor(client), _attempt, jobs or QUEUED)


class DaskExecutor(Executor):
    """Dask's own leaves a future pending for ever when its result cannot be fetched. Here every future ends."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._tasks: dict[str, object] = {}  # Dask drops a task that nobody refers to

    def submit(self, fn: Callable[..., T], /, *args: Any, **kwargs: Any) -> Future[T]:
        future = Future[T]()

        def on_done(task: Any) -> None:
            if future.set_running_or_notify_cancel():
                try:
                    future.set_result(task.result())
                except (Exception, asyncio.CancelledError) as error:
                    future.set_exception(_error_of(error))
            del self._tasks[task.key]

        try:
            task = self._client.submit(fn, *args, pure=False, **kwargs)
        except Exception as error:  # that of a closed client has no other base
            raise _error_of(error) from error
        self._tasks[task.key] = task
        task.add_done_callback(on_done)
        return future


def _error_of(error: BaseException) -> Exception:
    if isinstance(error, TrialLost | RuntimeRefusal):
        return error
    if isinstance(error, KilledWorker):
        return TrialLost("each worker that ran the trial was lost")
    if isinstance(error, CancelledError | asyncio.CancelledError):
        return RuntimeRefusal("the scheduler is gone, or has cancelled a trial", "run the same command to resume")
    fix = f"see that the scheduler and all workers run with drillyard[dask] {__version__}; the same command resumes"
    return RuntimeRefusal(f"Dask cannot run a trial: {str(error).strip() or type(error).__name__}", fix)


def _attempt(job: TrialJob) -> dict[str, str]:
    worker = get_worker()
    task = worker.state.tasks[worker.get_current_task()]
    if not (
        files := attempt_while(job, lambda: task.state != "cancelled" and not worker.status.name.startswith("clos"))
    ):
        raise Reschedule  # its worker is closing; if it is cancelled, Dask drops it
    return files
