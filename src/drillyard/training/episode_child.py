"""The subprocess that runs one episode. The parent's side is in episode.py.

After the `EpisodeJob`, each line from the parent is a `CallRequest`, or `null` if the agent has stopped. The child
sends the `task` and the `tools`, then a `response` to each call, and at last the `grade` and the `tape`. The grade may
come in place of any other message, because a trial can be void from the start.
"""

from __future__ import annotations

import asyncio
import json
import math
import os
import shutil
import traceback
from functools import partial
from pathlib import Path
from typing import Any, NoReturn

import msgspec

from drillyard.access import OperationContext
from drillyard.campaigns import parent_link
from drillyard.drills.catalogue import DrillSource
from drillyard.drills.run import TrialRequest, run_drill
from drillyard.drills.trial.options import TrialOptions
from drillyard.errors import DrillyardError
from drillyard.inputs.documents import parse_json, replace_surrogates
from drillyard.inputs.limits import MAX_REQUEST_BYTES, BadInput, InputTooLarge, short_repr
from drillyard.model.tape import mask_path
from drillyard.operators.registry import Operator
from drillyard.operators.session import OperatorSession
from drillyard.operators.tool_types import ToolResult
from drillyard.operators.tools import SessionTools
from drillyard.operators.transcript import TranscriptWriter
from drillyard.runtimes.contract import UpRequest
from drillyard.runtimes.registry import VIRTUAL
from drillyard.system.scratch_directory import create_scratch_directory

SEPARATION = "typed tools only; the harness controls any other access"


class EpisodeJob(msgspec.Struct, frozen=True):
    drill: DrillSource
    seed: int
    operator: str  # its name on the tape
    options: TrialOptions


class CallRequest(msgspec.Struct, frozen=True):
    name: str
    arguments: str  # JSON text, as the agent sent it


async def _run(job_line: bytes) -> None:
    job, requests = msgspec.json.decode(job_line, type=EpisodeJob), asyncio.Queue[bytes]()
    with create_scratch_directory() as home:
        parent_link.follow(requests.put_nowait, partial(_abandon, home))
        # A trainer may pause for hours between two calls, and that must not change the episode.
        operator = Operator(job.operator, partial(_serve, requests), SEPARATION, is_client=True, waits_s=math.inf)
        request = TrialRequest(job.drill, operator, job.seed, UpRequest(runtime=VIRTUAL.name), options=job.options)
        trial = await run_drill(OperationContext.for_home(home), request)
        tape = trial.tape.read_text("utf-8")
    parent_link.send(grade=trial.grade, tape=tape)


def _abandon(home: Path) -> NoReturn:
    """Exit at once. A virtual cluster has nothing outside this process and its home, so it needs no shutdown."""
    shutil.rmtree(home, ignore_errors=True)
    os._exit(0)


async def _serve(requests: asyncio.Queue[bytes], session: OperatorSession) -> None:
    tools, session.transcript = SessionTools(session), TranscriptWriter()  # the trainer has its own transcript
    try:
        parent_link.send(task=session.terms.task, tools=tools.toolset.list_tools(session.causes))
        while not session.is_dismissed:
            if (call := msgspec.json.decode(await requests.get(), type=CallRequest | None)) is None:
                return
            response = json.dumps((await _call_tool(tools, call)).to_json(), ensure_ascii=False, default=str)
            # The home directory has a new name in every episode.
            masked = replace_surrogates(mask_path(response, session.hidden_path))
            parent_link.send(response=masked, is_last=session.is_dismissed)
    finally:
        tools.end()


async def _call_tool(tools: SessionTools, call: CallRequest) -> ToolResult:
    try:
        try:
            arguments = _parse_arguments(call.arguments)
        except BadInput:
            # This takes a turn too, or an agent that sends nothing else would never run out of time.
            await tools.run_during_trial(partial(asyncio.sleep, 0))
            raise
        return await tools.call(call.name, arguments)
    except DrillyardError as error:
        return ToolResult(str(error), is_error=True)
    except Exception as error:  # ending the episode would blame the agent, or let it escape a bad reward
        traceback.print_exc()
        return ToolResult(f"the call failed with an internal error ({type(error).__name__})", is_error=True)


def _parse_arguments(text: str) -> dict[str, Any]:
    if len(text.encode()) > MAX_REQUEST_BYTES:
        raise InputTooLarge("the call", MAX_REQUEST_BYTES)
    arguments = parse_json(text.strip() or "{}", "the text of the arguments")
    if not isinstance(arguments, dict | None):
        raise BadInput(f"the arguments must be a JSON object, not {short_repr(arguments)}")
    return arguments or {}


def main() -> int:
    return parent_link.run_child(_run)
