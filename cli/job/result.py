"""`cyxnode job result`: where a job's result is; what its `submit` missed is fetched, and the receipt written."""

from __future__ import annotations

import json
from pathlib import Path
from typing import TYPE_CHECKING

import click
import trio

from ...client.profile import Profile, program_id
from ...client.seeds import SeedSources, seeds
from ...client.text import plain
from ..options.paying import send_policy
from ..options.seeding import IN_HOME, seed_options
from ..options.settings import profile_options
from .accounts import given_rpc, updated_book

if TYPE_CHECKING:
    from ...client.compose import Place
    from ...protocol.envelope.identity import KeyPair
    from ...scheduler.chronicle.account import Money
    from ...scheduler.chronicle.chronicle import Chronicle
    from ...scheduler.job.wish import JobResult

WITHOUT_RESULT = 7


@click.command()
@click.argument("job_id")
@profile_options("requester")
@seed_options(IN_HOME)
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
def result(job_id: str, profile: Profile, bootstrap: SeedSources, as_json: bool) -> int:
    """Where the result and the receipt of a job are; fetches what was claimed while `submit` was gone."""
    from ...client.compose import Place
    from ...client.requester.results import save_result
    from ...scheduler.chronicle.phases import JobPhase

    home, name, rpc = profile.home, profile.name, given_rpc(profile.rpc)
    with updated_book(home, name, rpc, profile.program, lambda book: [book.find(job_id)], asks_itself=True) as found:
        book, (told,) = found
        running, files = book.running(told), book.results(told)
        folder = book.results_folder(told)
    reason, phase, money = told.cause, told.phase, told.account.money
    if "receipt" in files and len(files) > 1:
        phase, reason = JobPhase.SETTLED, ""
    elif running:
        reason = f"its `submit` is up and will write it: see cyxnode job explain {told.name}"
    elif told.job is None:
        reason = reason if told.ended else "its `submit` ended before it was announced: submit it again"
    elif not told.ended or phase is JobPhase.SETTLED:
        pair, own = profile.identity()
        address = told.jobs[-1].program if profile.program is None else program_id(profile.program)
        place = Place(profile.rpc, address, seeds(profile.home, bootstrap, own), policy=send_policy())
        ended = trio.run(_recover, pair, own, place, told, folder)
        files, reason, phase = {**files, **save_result(ended, folder)}, ended.reason, ended.phase
        money = ended.money
    return _say(told.name, phase.value, reason, files, money, as_json=as_json)


async def _recover(pair: KeyPair, own: Path, place: Place, told: Chronicle, results: Path) -> JobResult:
    from ...client.compose import open_client
    from ...client.requester.results import saver

    async with open_client(pair, own, place, lambda news: None) as service:
        with service.running(saver(results)) as run:
            return await run.resume(told)


def _say(name: str, state: str, reason: str, files: dict[str, str], money: Money, *, as_json: bool) -> int:
    """The files, and why one is missing."""
    from ...client.requester.book import RESULT_FILES, RESULTS
    from ...client.requester.results import money_json

    here = any(what in files for what in RESULTS)
    if as_json:
        paths = {what: files.get(what, "") for what in RESULT_FILES}
        click.echo(json.dumps({"job_id": name, "status": state, "reason": reason, **paths, **money_json(money)}))
    else:
        why = f": {plain(reason)}" if reason else ""
        lines = [f"job id        {name}", f"status        {state}{why}"]
        lines += [f"{what:13} {files[what]}" for what in RESULT_FILES if what in files]
        lines += [f"{what:13} {text}" for what, text in money.rows]
        click.echo("\n".join(lines if here else [*lines, "result        none is here"]))
    return 0 if here else WITHOUT_RESULT
