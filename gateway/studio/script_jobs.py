"""Shows the owner the command, log and files of a script job. No route submits one, or serves a file's content."""

from __future__ import annotations

import os

import trio
from msgspec import Struct
from starlette.requests import Request

from ...client.requester.script_results import StoredScript
from ...extensions.scripts.buyer.logs import log_tail, needs_worker
from ...extensions.scripts.buyer.script_command import script_command
from ...protocol.errors import CyxError
from ..jobs.looking import VisibleJobs
from ..limits import SCRIPT_LOG_TIMEOUT_S
from ..routes.declaration import OwnerOnly, route

_OWNER = OwnerOnly("may not read a script's log or files", "use the key that `cyxnode studio` prints")


class ScriptFile(Struct, kw_only=True):
    path: str
    size_bytes: int
    is_downloaded: bool


class ScriptJob(Struct, kw_only=True):
    """`files` is None until the result is downloaded, and their paths are relative to `folder` on this machine."""

    command_line: str = ""  # quoted for a shell, or empty if the journal no longer has it
    variables: str = ""  # as NAME=VALUE, quoted likewise
    commit: str = ""
    log: str = ""
    is_log_shortened: bool = False  # whether earlier lines are left out
    log_problem: str = ""  # why the log cannot be read now
    exit_code: int | None = None
    folder: str
    files: list[ScriptFile] | None = None


@route("GET", "/v1/studio/scripts/{name}", access=_OWNER, private=True, headers={"cache-control": "no-store"})
async def show_script_job(visible_jobs: VisibleJobs, request: Request) -> ScriptJob:
    """Get a script job's command, the end of its log as plain text, and the list of its files."""
    session = visible_jobs.session
    job_log = session.job_index.find((await visible_jobs.find(request)).job_id)
    script = StoredScript(job_log, session.job_index.results_folder(job_log))
    job = await trio.to_thread.run_sync(_stored_result, script)
    if (command := script_command(job_log)) is not None:
        job.command_line = command.line
        job.variables = command.assignments
        job.commit = command.commit
    try:
        with trio.fail_after(SCRIPT_LOG_TIMEOUT_S):
            wire = session.service.party.wire if needs_worker(script) else None
            job.log, job.is_log_shortened = await log_tail(wire, script)
    except trio.TooSlowError:
        job.log_problem = "its worker does not answer"
    except CyxError as error:
        job.log_problem = str(error)
    return job


def _stored_result(script: StoredScript) -> ScriptJob:
    job = ScriptJob(folder=str(script.folder.absolute()))
    if (result := script.result()) is not None:
        job.exit_code = result.exit.code
        job.files = [
            ScriptFile(path=entry.path, size_bytes=entry.size, is_downloaded=os.path.isfile(script.folder / entry.path))
            for entry in result.regular_files
        ]
    return job
