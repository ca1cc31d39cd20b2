"""`cyxnode.run_script`: a script job from Python, with its output as it is written."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from datetime import timedelta
from os import PathLike
from pathlib import Path
from typing import TypedDict, Unpack

import trio

from ....client.requester.client import Client, check_reachable, connected, home_of, in_session
from ....client.requester.progress import JobProgress
from ....client.requester.result import Result
from ....client.requester.session import JobSession
from ....client.requester.stored_limits import with_stored_limits
from ....common.screen import print_notes
from ....common.text import plain
from ....protocol.errors import ExecutionFailed
from ....protocol.problems import Problem
from ....scheduler.buyer.request import JobRequest, Stage
from ....scheduler.buyer.terms import terms_of
from .following import wait_with_output
from .hints import result_hints
from .job import ScriptJob, script_job_request
from .logs import LogReader
from .variables import Variables


class ScriptOptions(TypedDict, total=False):
    """The keywords of `run_script` that are settings of a `ScriptJob`."""

    folder: str | PathLike[str]
    include: Sequence[str]
    exclude: Sequence[str]
    lent: Sequence[str]
    packages: Sequence[str]
    env: Variables
    env_file: str | PathLike[str]
    secrets: Variables
    secrets_file: str | PathLike[str]
    timeout: str | timedelta
    restart: bool
    vram: str
    gpus: int
    allow_large_upload: bool


def run_script(
    script: str | PathLike[str],
    args: Sequence[str | PathLike[str]] = (),
    *,
    output: str | PathLike[str] | None = None,
    budget: str | float | None = None,
    max_cost: str | float | None = None,
    node: str | Sequence[str] | None = None,
    wait: str | timedelta | None = None,
    client: Client | None = None,
    **options: Unpack[ScriptOptions],
) -> Result:
    """Run a script, a notebook or a command on a member's node, print its output, and return its `Result`.

    The job is not verified. The options are those of `ScriptJob`, and the terms those of `Client.submit`.
    `result.files["folder"]` is a new folder, in `output` if that is given, with the files that the script has written.
    A script that fails is returned too, with its `exit_code` and `reason`; ExecutionFailed is raised only if it has not
    run. Ctrl-C cancels the job and returns what it has written, and a second one detaches from it.
    """
    network = client or Client()
    given_terms = {"budget": budget, "max_cost": max_cost, "node": node, "wait": wait}
    terms = terms_of(with_stored_limits(home_of(network), ScriptJob._COMMAND, given_terms))
    check_reachable(network)
    request = script_job_request(ScriptJob(script, args, **options), terms, network.account.folder)
    with connected(network):
        job = in_session(network, _submit, request, None if output is None else Path(output))
        reader = LogReader(job, follows=True)
        try:
            result = in_session(network, _follow, reader)
        except KeyboardInterrupt:
            print_notes([f"cancelling job {job}; press Ctrl-C again to detach from it"])
            network.cancel(job)
            result = in_session(network, _follow, reader)
    if result.exit_code is None:
        text = f"job {result.job} has not run: {result.reason or result.view.label}"
        raise Problem(text, result.fix).as_error(ExecutionFailed)
    print_notes([plain(hint) for hint in result_hints(result)])
    return result


async def _submit(session: JobSession, request: JobRequest, output: Path | None) -> str:
    job = await session.submit(request, output)
    print_notes([f"job {job} is not verified"])
    return job


async def _follow(session: JobSession, reader: LogReader) -> Result:
    async def show(text: str) -> None:
        await trio.to_thread.run_sync(_print, text)

    async def wait_for_result() -> Result:
        progress = JobProgress(job=reader.name, counts_seconds=True)
        cursor, events = await session.events(reader.name, 0)
        while events:
            for event in events:
                if (
                    isinstance(event, Stage)
                    and (event.facts.blocker or event.name == "trouble")
                    and progress.is_news(event)
                ):
                    print_notes([plain(": ".join(progress.stage_line(event)))])
                progress.update(event, trio.current_time())
            cursor, events = await session.events(reader.name, cursor)
        return await session.result(reader.name)

    return await wait_with_output(session, reader, wait_for_result, show)


def _print(text: str) -> None:
    if sys.stdout is not None:
        encoding = sys.stdout.encoding or "utf-8"
        sys.stdout.write(text.encode(encoding, "replace").decode(encoding))
        sys.stdout.flush()
