"""`job reclaim`, and the keys of `job list`, `status`, `audit` and `watch`."""

from __future__ import annotations

import json
from pathlib import Path
from typing import TYPE_CHECKING

import click
import trio

from ...client.profile import DEFAULT_RPC, Profile
from ...common.text import plain
from ...protocol.limits.job import JOB_LOGS_MAX
from ...protocol.limits.shared import MICRO
from ...protocol.units import base58, format_cyx
from ..chain.session import open_wallet
from ..job.accounts import given_rpc
from ..options.settings import profile_options
from .extending import Json, add_keys, parameter, subcommand, warn

if TYPE_CHECKING:
    from ...protocol.evidence.frozen.protocol1 import AuditedAward


def extend_job(group: click.Command) -> None:
    assert isinstance(group, click.Group)
    group.add_command(reclaim)
    rpc = parameter(subcommand(group, "status"), "rpc")
    rpc.default, rpc.callback = DEFAULT_RPC, lambda _, __, url: given_rpc(url)  # the job's own endpoint comes first
    for name, keys in (("list", _job_keys), ("status", _job_keys), ("audit", _audit_keys), ("watch", _watch_keys)):
        add_keys(subcommand(group, name), keys)


@click.command(hidden=True)
@profile_options("requester")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object per job.")
def reclaim(profile: Profile, as_json: bool) -> None:
    """Finish this buyer's overdue contracts, and move its refunds from the escrow balance to its wallet."""
    done = trio.run(_reclaim, profile)
    for job, what in done.items():
        click.echo(json.dumps({"job": job, "done": what}) if as_json else f"{job}  {plain(what)}")
    if not done and not as_json:
        click.echo("nothing is left in escrow")


async def _reclaim(profile: Profile) -> dict[str, str]:
    from ...client.programs import ProgramFiles
    from ...client.requester.accounts import update_accounts
    from ...protocol.contract.instructions import Withdraw
    from ...protocol.units import Lamports

    pair, folder = profile.identity()
    async with open_wallet(profile.rpc, profile.program, pair) as wallet:
        ledger = wallet.ledger
        bought = [one.job for one in await ledger.contracts(pair.node_id) if one.requester == pair.node_id]
        done = await _conclude_old_jobs(profile)
        still_open = {one.job for one in (await update_accounts(folder, ledger))[0]} if bought else set()
        done |= {base58(job): "open" if job in still_open else "closed" for job in bought}
        purse = await ledger.purse(pair.node_id)
        needed = still_open or ProgramFiles(folder).host_lock.held_by_another()  # for a sale
        if purse is not None and purse.balance and not purse.stake and not needed:
            await ledger.submit(Withdraw(purse.balance, Lamports(0)))
            click.echo(f"moved {format_cyx(purse.balance)} CYX from the escrow balance to the wallet", err=True)
    return done


async def _conclude_old_jobs(profile: Profile) -> dict[str, str]:
    from ...client.legacy.jobs import old_job
    from ...client.legacy.unfinished_jobs import conclude_jobs
    from ...client.requester.job_index import open_job_index

    if not (profile.identity()[1] / "journal").exists():
        return {}
    with open_job_index(profile.home, profile.name) as book:
        archived = [told for told in book.latest(JOB_LOGS_MAX) if told.archived is not None]
    left = [told for told in archived if not (job := old_job(told)).ended and job.job is not None]
    if not left:
        return {}
    if fault := await conclude_jobs(book.folder, profile.rpc, left):
        warn(plain(fault))
    with open_job_index(profile.home, profile.name) as book:
        jobs = {told.name: old_job(book.find(told.name)) for told in left}
    return {
        name: "open" if not job.ended else "closed" if job.state == "settled" else "refunded"
        for name, job in jobs.items()
    }


def _job_keys(printed: Json) -> Json:
    accuracy = printed["training_metrics"].get("batch_accuracy")
    return {"progress": {"batch_accuracy_micro": _micro(accuracy)}} if printed["progress"] else {}


def _watch_keys(printed: Json) -> Json:
    if "progress_ppm" in printed:
        return {"state": "working", "accuracy_micro": _micro(printed.get("batch_accuracy"))}
    if "price_micro_cyx" in printed:  # an open contract has paid nothing
        return {"verdict": "", "budget_micro_cyx": printed["price_micro_cyx"], "paid_micro_cyx": 0}
    return {}


def _micro(value: float | None) -> int | None:
    return None if value is None else round(value * MICRO)


def _audit_keys(printed: Json) -> Json:
    """The buyer alone ranks the bids and signs the award, and a bid has neither a stake nor a score."""
    if "round" in printed:  # a job of release 0.1.0
        return {}
    award = _award(**click.get_current_context().params)
    gone = dict.fromkeys(("stake_micro_cyx", "reputation_ppm", "score", "parts"))
    return {
        "round": award.turn,
        "price_is_limit": award.ranking[award.place].message.price == printed["limit_micro_cyx"],
        "ranking": [{"estimated_ms": bid["work_ms"], **gone} for bid in printed["ranking"]],
        "tallied_by": [base58(award.requester)],
        "signed_by": [base58(award.requester)],
    }


def _award(job_id: str, home: Path, name: str, **_: object) -> AuditedAward:
    from ...client.requester.job_index import open_job_index
    from ...protocol.evidence.receipt import NEWEST, load_receipt, open_receipt

    if Path(job_id).is_file():
        return open_receipt(load_receipt(Path(job_id).read_bytes())).award
    with open_job_index(home, name) as book:
        told = book.find(job_id)
    award = told.evidence["award"]
    named = told.jobs[-1]
    return NEWEST.rules_of(award).audit(award, named.genesis, named.program)
