"""`cyxnode job files`: lists the files of a script job without downloading them."""

from __future__ import annotations

import json
from dataclasses import asdict
from typing import TYPE_CHECKING

import click
import trio

from ....cli.job.accounts import account_for
from ....cli.job.wire import open_wire
from ....cli.options.seeding import IN_HOME, seed_options
from ....cli.options.settings import profile_options
from ....client.profile import Profile
from ....client.seeds import SeedSources
from ....common.screen import print_notes
from ....common.text import plain, size_text, utc_text

if TYPE_CHECKING:
    from ....client.requester.script_views import FileList

DETAILS = """
A pattern matches the name of a file or a folder at any depth, such as `*.csv`, `samples` or `out/last.pt`. Quote it for
your shell. Uploaded files that the script has not changed are not listed.
"""


@click.command("files", epilog=DETAILS)
@click.argument("job_id")
@click.argument("patterns", nargs=-1)
@profile_options("requester")
@seed_options(IN_HOME)
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
def list_files(job_id: str, patterns: tuple[str, ...], profile: Profile, bootstrap: SeedSources, as_json: bool) -> None:
    """List the files that the script job JOB_ID has written, or those that match PATTERNS, with their sizes and
    times. It downloads none, and works while the script runs and after it has ended."""
    from ....client.requester.job_index import open_job_index
    from ..buyer.watching import read_files, stored_files

    with open_job_index(profile.home, profile.name) as job_index:
        script = job_index.script(job_index.find(job_id))

    async def ask_worker() -> FileList:
        async with open_wire(account_for(profile, bootstrap, script.job_log)) as wire:
            return await read_files(wire, script, patterns)

    file_list = stored_files(script, patterns) or trio.run(ask_worker)
    if as_json:
        return click.echo(json.dumps({"job_id": script.job_log.name, **asdict(file_list)}))
    for file in file_list.files:
        modified = "-" if file.modified_at_ms is None else utc_text(file.modified_at_ms // 1_000)
        click.echo(plain(f"{size_text(file.size_bytes):>10}  {modified:23}  {file.path}"))
    if file_list.cut_off:
        print_notes([f"the list is cut off: {file_list.cut_off}"])
    elif not file_list.files:
        matching = f" that matches {' or '.join(patterns)}" if patterns else ""
        print_notes(
            [plain(f"the script has created or changed no file{matching}{'' if file_list.has_ended else ' so far'}")]
        )
