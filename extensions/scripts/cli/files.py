"""What `job result` and `job checkpoint` do for a script job."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable, Mapping
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING

import click
import trio

from ....cli.job.accounts import account_for, show_session, wait_for_chain
from ....cli.job.wire import open_wire
from ....cli.options.display import current_display
from ....client.account import Account
from ....client.profile import Profile
from ....client.seeds import SeedSources
from ....common.text import plain, size_text
from ....protocol.errors import LocalError

if TYPE_CHECKING:
    from ....client.requester.script_results import StoredScript
    from ....scheduler.buyer.log.job_log import JobLog


def script_result(
    account: Callable[[], Account],
    job_log: JobLog,
    files: Mapping[str, str],
    *,
    running: bool,
    checkpoints: bool,
    as_json: bool,
) -> int:
    """Print a script job's summary after downloading what is missing, and return the script's exit code."""
    from ....client.requester.result import logged_result, read_result
    from ....client.requester.results import summary
    from ....scheduler.buyer.log.phases import JobPhase
    from .view import exit_code_of, script_fields, script_lines

    result = logged_result(job_log, files, running=running)
    is_complete = {"folder", "log", "manifest"} <= files.keys() and not (checkpoints and result.remote_checkpoints)
    has_result = bool(files) or job_log.phase is JobPhase.SETTLED
    if job_log.job is not None and not job_log.is_deleted and (not job_log.ended or (has_result and not is_complete)):
        if sys.stderr.isatty():
            wait_for_chain(account(), "`cyxnode job logs` and `cyxnode job checkpoint` work meanwhile")
        result = show_session(account(), lambda session: session.result(job_log.name, checkpoints=checkpoints), job_log)
    elif files:
        result = read_result(job_log, files, exact=False)
    if as_json:
        click.echo(json.dumps(summary(result) | script_fields(result)))
    else:
        click.echo("\n".join(script_lines(result, current_display())))
    return exit_code_of(result)


def save_script_files(
    profile: Profile, bootstrap: SeedSources, script: StoredScript, output: Path, *, as_json: bool
) -> int:
    """Download all that a script has written so far. This needs no claim, and no chain."""
    from ....client.compose import store_quota
    from ....client.requester.results import ensure_writable
    from ....p2p.store.store import file_store
    from ....scheduler.data.service import DataService
    from ..buyer.download import CurrentFiles, FileDownload, check_download_folder, download_current_files

    name = script.job_log.name
    if script.job_log.ended and (script.result() is not None or script.job_log.is_deleted):
        raise LocalError(f"has ended: {script.job_log.outcome}", field="job_id", fix=f"cyxnode job result {name}")
    if (contract := script.contract) is None:
        raise LocalError("has not started yet", field="job_id", fix=f"see cyxnode job explain {name}")
    folder = check_download_folder(output)
    ensure_writable(folder.parent)

    async def download(scratch: Path) -> CurrentFiles:
        async with open_wire(account_for(profile, bootstrap, script.job_log)) as wire:
            data = DataService(wire, file_store(scratch / "blobs", store_quota(scratch), wire.clock))
            return await download_current_files(FileDownload(data, *contract), scratch, folder)

    with TemporaryDirectory(prefix=f"{name}.files.", dir=folder.parent, ignore_cleanup_errors=True) as scratch:
        current = trio.run(download, Path(scratch))
    fields = {"job_id": name, "output": str(output), "unverified": True, "files": current.count, "bytes": current.size}
    text = f"saved {output}: {current.count:,} file{'s' * (current.count != 1)}, {size_text(current.size)}"
    if current.exit is None:
        text += " so far, which the script may still have been writing"
    else:
        fields |= {"exit_code": current.exit.code, "log": str(current.log)}
        text += f"; {current.exit.failure or 'the script has succeeded'}, and its log is {current.log}"
    click.echo(json.dumps(fields) if as_json else plain(f"{text}; not verified"))
    return 0
