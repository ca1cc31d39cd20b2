"""`cyxnode job result`: where a job's result is; what its `submit` missed is fetched, and the receipt written."""

from __future__ import annotations

import json
from dataclasses import replace
from typing import TYPE_CHECKING

import click

from ...client.profile import Profile
from ...client.seeds import SeedSources
from ...common.text import plain
from ..options.seeding import IN_HOME, seed_options
from ..options.settings import profile_options
from ..submit.options import pin_option
from .accounts import account_for, given_rpc, show_session, updated_job_index

if TYPE_CHECKING:
    from ...scheduler.buyer.log.account import Money

WITHOUT_RESULT = 7


@click.command()
@click.argument("job_id")
@profile_options("requester")
@seed_options(IN_HOME)
@pin_option
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
def result(job_id: str, profile: Profile, bootstrap: SeedSources, as_json: bool, pin: bool = False) -> int:
    """Print the paths of the result and receipt of JOB_ID, and download them if needed. If the job is
    detached or its `submit` has exited, wait for it to end first; Ctrl-C leaves it running."""
    from ...client.requester.finishing import finish
    from ...client.requester.integrity import set_aside_damaged
    from ...client.requester.pinning import check_pin
    from ...client.requester.progress import loss_lines
    from ...client.requester.result import Result, read_result
    from ...client.requester.saved_checkpoints import read_index
    from ...protocol.evidence.frozen.receipt5 import NOT_VERIFIED
    from ...scheduler.buyer.log.phases import JobPhase

    check_pin(pin)
    home = profile.home
    name = profile.name
    rpc = given_rpc(profile.rpc)
    with updated_job_index(
        home, name, rpc, profile.program, lambda book: [book.find(job_id)], asks_itself=True
    ) as found:
        book, (told,) = found
        running = book.running(told)
        files = book.results(told)
        folder = book.results_folder(told)
        damage = [] if running else set_aside_damaged(files)
        files = book.results(told)
    for note in damage:
        click.echo(f"warning: {plain(note)}, and is fetched again", err=True)
    reason = told.cause
    state = told.phase.value
    ended = None
    if told.archived is not None:
        from ...client.legacy.jobs import old_job
        from ...client.legacy.unfinished_jobs import recover_files

        if told.phase is JobPhase.SETTLED and len(files) < 2:
            reason = recover_files(told, profile.identity()[0], home, folder) or reason
        state = old_job(told).state
        files = book.results(told)
    elif "receipt" in files and len(files) > 1 and (running or not read_index(folder, told.name).missing):
        state, reason = (state, told.shortcoming) if told.ended else (JobPhase.SETTLED.value, "")
    elif running:
        reason = f"its `submit` is still running and will write it: see cyxnode job explain {told.name}"
    elif told.job is None:
        reason = reason if told.ended else "its `submit` ended before it was announced: submit it again"
    elif not told.ended or told.phase is JobPhase.SETTLED or damage or "receipt" in files:
        account = account_for(profile, bootstrap, told)
        ended = show_session(account, lambda session: session.result(told.name, pin=pin, fetch_again=True))
    if ended is None:  # without the network
        adapter = told.placed.adapter if told.placed is not None else ""
        ended = Result(told.name, state, reason, None, None, (), None, money=told.account.money, files=files)
        if adapter or pin:
            saved = replace(read_result(told, files, exact=False), status=state, reason=reason)
            ended = finish(saved, adapter=adapter, folder=folder, pin=pin)
    if ended.errors:
        raise ended.errors[0]
    code = _say(ended.job, ended.status, ended.reason, dict(ended.files), ended.money, as_json=as_json)
    if not as_json and (told.unverified or (ended.receipt or {}).get("verification") == NOT_VERIFIED):
        click.echo("not verified  work was paid without a juror's approval")
    if not as_json and "adapter" in ended.files:
        for label, text in loss_lines(ended.training_loss):
            click.echo(f"{label:13} {text}")
    return code


def _say(name: str, state: str, reason: str, files: dict[str, str], money: Money, *, as_json: bool) -> int:
    """The files, and why one is missing."""
    from ...client.requester.job_index import RESULT_FILES, RESULTS
    from ...client.requester.results import money_json
    from ...client.requester.saved_checkpoints import checkpoints_json
    from ...client.requester.worker_figures import saved_worker_figures

    shown = (*RESULT_FILES, *(what for what in ("adapter", "pinned") if what in files))
    here = any(what in files for what in RESULTS)
    if as_json:
        paths = {what: files.get(what, "") for what in shown}
        figures = money_json(money) | saved_worker_figures(files) | checkpoints_json(files, name)
        click.echo(json.dumps({"job_id": name, "status": state, "reason": reason, **paths, **figures}))
    else:
        why = f": {plain(reason)}" if reason else ""
        lines = [f"job id        {name}", f"status        {state}{why}"]
        lines += [f"{what:13} {files[what]}" for what in shown if what in files]
        lines += [f"{what:13} {value}" for what, value in checkpoints_json(files, name).items()]
        lines += [f"{what:13} {text}" for what, text in money.rows]
        if "adapter" in files:
            from ..submit.render import adapter_hints

            lines += adapter_hints(files["adapter"])
        click.echo("\n".join(lines if here else [*lines, "result        not available"]))
    return 0 if here and state != "failed" else WITHOUT_RESULT
