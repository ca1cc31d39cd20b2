"""`cyxnode job sync`: keeps a local folder in step with chosen files of a running script."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

import click
import trio

from ....cli.job.accounts import account_for
from ....cli.job.wire import open_wire
from ....cli.options.seeding import IN_HOME, seed_options
from ....cli.options.settings import profile_options
from ....client.limits import SYNC_POLL_S
from ....client.profile import Profile
from ....client.seeds import SeedSources
from ....common.installer import shell_line
from ....common.screen import print_notes
from ....common.text import plain, size_text
from ....protocol.errors import LocalError, TransientError
from ....protocol.limits.scripts import SYNCED_FILES_MAX

if TYPE_CHECKING:
    from ..buyer.sync import FolderSync

DETAILS = """
A pattern matches the name of a file or a folder at any depth, such as `*.csv`, `samples` or `out/last.pt`. Quote it for
your shell. Only files that the script has written are copied, and no local file is deleted.
"""


@click.command(epilog=DETAILS)
@click.argument("job_id")
@click.argument("patterns", nargs=-1)
@click.option(
    "--output",
    type=click.Path(path_type=Path),
    show_default="JOB_ID.synced among the results",
    help="A new folder, or one that this command has filled before.",
)
@click.option("--once", is_flag=True, help="Copy the files as they are now, and stop.")
@profile_options("requester")
@seed_options(IN_HOME)
def sync(
    job_id: str, patterns: tuple[str, ...], output: Path | None, once: bool, profile: Profile, bootstrap: SeedSources
) -> None:
    """Copy the files of the script job JOB_ID that match PATTERNS as they change, until it ends. By default these are
    TensorBoard's event files. Ctrl-C leaves the job running."""
    from ....client.requester.job_index import open_job_index
    from ..buyer.download import check_download_folder, mark_download_folder
    from ..buyer.sync import FolderSync, check_patterns

    patterns = check_patterns(patterns)
    with open_job_index(profile.home, profile.name) as job_index:
        script = job_index.script(job_index.find(job_id))
    if (contract := script.contract) is None:
        raise LocalError("has not started yet", field="job_id", fix=f"see cyxnode job explain {script.job_log.name}")
    folder = check_download_folder(output or script.path("synced"))
    mark_download_folder(folder)

    async def run() -> FolderSync:
        async with open_wire(account_for(profile, bootstrap, script.job_log)) as wire:
            folder_sync = FolderSync(wire, *contract, folder, patterns)
            await _follow(folder_sync, once=once)
        return folder_sync

    if not once:
        print_notes([plain(f"copying {', '.join(patterns)} into {folder} until the script ends")])
    files = trio.run(run).copied.values()
    size = size_text(sum(file.size for file in files))
    click.echo(plain(f"synced {folder}: {len(files):,} file{'s' * (len(files) != 1)}, {size}; not verified"))
    if not files:
        print_notes([plain(f"the script has created or changed no file that matches {' or '.join(patterns)}")])


async def _follow(folder_sync: FolderSync, *, once: bool) -> None:
    """Update the folder until the script has ended. Each note is printed once."""
    printed_notes = set[str]()

    def note(text: str) -> None:
        if text not in printed_notes:
            printed_notes.add(text)
            print_notes([plain(text)])

    while True:
        try:
            listing = await folder_sync.update()
        except TransientError as error:
            if once:
                raise
            note(f"waiting for the worker: {error.message}")
        else:
            if listing.is_cut_off:
                note(f"more than {SYNCED_FILES_MAX} files match, so only those modified last are copied")
            if any("tfevents" in path for path in folder_sync.copied):
                note(f"to see the curves: {shell_line('tensorboard', '--logdir', str(folder_sync.folder))}")
            if once or listing.is_final:
                return
        await trio.sleep(SYNC_POLL_S)
