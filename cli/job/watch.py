"""`cyxnode job watch`: follows any buyer's job through its on-chain contract and its progress gossip.

Losses and metrics are not gossiped. For a job of this home, they are read from the worker's metrics log.
"""

from __future__ import annotations

import json
from collections.abc import AsyncIterator, Callable
from contextlib import nullcontext, suppress
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
import msgspec
import trio

from ...client.network.display import MARKET, Display
from ...client.seeds import SeedSources, current_sources, no_peers_error, seeds
from ...common.extensions import part_for_kind
from ...common.text import duration_text
from ...protocol.contract.accounts import Contract
from ...protocol.envelope.envelope import Signed
from ...protocol.envelope.gossip import STATUS_KINDS, job_topic
from ...protocol.envelope.identity import KeyPair
from ...protocol.errors import LocalError, RpcRefused, causes
from ...protocol.job_kinds import kind_of_pool, pool_traits, traits
from ...protocol.limits.compute import STEPS_MAX
from ...protocol.limits.shared import MICRO
from ...protocol.messages.deal import Moment, Progress, PublicProgress
from ...protocol.messages.metrics import MetricsPage, permit_message
from ...protocol.ports.ledger import Ledger
from ...protocol.units import JobId, base58, format_cyx, parse_id
from ...scheduler.buyer.request import Measured, Stage
from ...scheduler.contract.training_metrics import TrainingMetrics
from ..limits import GOSSIP_QUEUE_MAX
from ..options.seeding import IN_HOME, seed_options
from ..options.settings import chain_options, home_option, name_option
from ..submit.options import term_options
from ..submit.placing import WITHOUT_RESULT
from .detached import asking_account
from .extension import KindCommands, LiveFacts
from .result import sweep_result

if TYPE_CHECKING:
    from ...scheduler.buyer.log.job_log import JobLog
    from ...scheduler.buyer.metrics_reader import MetricsReader
    from ...scheduler.peers.service import PresenceService
    from ...scheduler.wire.wire import Wire
    from ..submit.render import JobView

POLL_INTERVAL_S = 1.0
WORKER_POLL_S = 5.0


@click.command()
@click.argument("job_id")
@home_option
@name_option("requester")
@chain_options
@seed_options(IN_HOME)
@term_options("report_to")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object per line.")
def watch(
    job_id: str,
    home: Path,
    name: str,
    rpc: str,
    program: str | None,
    bootstrap: SeedSources,
    as_json: bool,
    terms: dict[str, Any],
) -> int:
    """Follow the contract and progress of JOB_ID until it ends. Another buyer's job needs its full id. Only this home's
    jobs show losses, which also go to --report-to. The exit code is 7 if this home knows that the job has failed.
    A script of your own shows its CPU, RAM, GPU and VRAM.
    The name of a sweep follows all its runs, fetches their results, and ends with their table."""
    from rich.console import Console

    from ...client.network.admission import NotAMember, gate_of
    from ...client.network.observer import sharing_peers
    from ...client.profile import Profile, identity_folder, program_id
    from ...client.requester.job_index import open_job_index
    from ...client.requester.removal import handle_removal
    from ...client.training.reporters import open_reporters
    from ...client.world import SystemClock, SystemRandomness
    from ...p2p.transport import Libp2pTransport
    from ...scheduler.node import open_presence
    from ...scheduler.wire.wire import Wire
    from ..chain.session import open_wallet
    from ..submit.render import JobView

    if _is_sweep(job_id, home, name):
        if terms:
            raise LocalError("does not work with a sweep", field="report_to", fix=f"watch a run, such as {job_id}-1")
        return sweep_result(job_id, Profile(home, name, None, rpc, program), bootstrap, as_json=as_json, waits=True)
    if (contract_id := _resolve(job_id, home, name)) is None:
        from .watch_record import watch_record

        if terms:
            raise LocalError("does not work with an evaluation", field="report_to", fix="leave it out")
        return watch_record(job_id, home, name, as_json=as_json)
    job = contract_id
    key = KeyPair.generate()
    peers = seeds(home, current_sources(home, rpc, bootstrap))
    if not peers:
        raise no_peers_error(home)

    view = JobView(Console())

    def print_json(fields: dict[str, Any]) -> None:
        click.echo(json.dumps({"job": base58(job), **fields}))

    has_metrics = False

    async def print_progress(presence: PresenceService, contract: Contract) -> None:
        async for progress in follow_progress(presence, contract):
            if as_json:
                print_json({"progress_ppm": progress.progress_ppm, "ends_in_ms": progress.ends_in_ms})
            elif not has_metrics:
                view.observe(public_report(progress, contract.terms.units))

    def print_metrics(page: MetricsPage) -> None:
        nonlocal has_metrics
        if not page.moments:
            return
        progress = Progress(job, page.step_time_us, page.moments)
        has_metrics = has_metrics or bool(page.moments[-1].step)
        if as_json:
            print_json(progress_json(progress))
        else:
            if has_metrics and (job_log := _own_log(job, home, name)) is not None:  # Gossip has its own time left.
                view.progress.stopping = job_log.stopping
            for moment in progress.moments:
                view.observe(report_of(progress, moment))
        for row in progress_rows(progress):
            record(row)

    async def print_blockers(wire: Wire, contract: Contract) -> None:
        if wire.policy.queues_jobs:
            async for stage in follow_blockers(wire, contract):
                view.observe(stage)

    def print_facts(facts: LiveFacts) -> None:
        if as_json:
            print_json(facts.fields)
        else:
            view.report(("usage", ", ".join(f"{label} {text}" for label, text in facts.rows)))

    async def follow_own_script() -> None:
        with open_job_index(home, name) as job_index:
            job_log = job_index.lookup(base58(job))
            if job_log is None or (commands := part_for_kind(KindCommands, job_log.kind)) is None:
                return
            script = job_index.script(job_log)
        account = replace(asking_account(job_index.folder, rpc, program, job_log), bootstrap=bootstrap)
        await commands.follow_facts(account, script, print_facts)

    async def main() -> None:
        async with open_wallet(rpc, program, key) as reader:
            if (watched := await reader.ledger.contract(job)) is None and (outcome := _own_outcome(job, home, name)):
                if as_json:
                    print_json(contract_json(None))
                else:
                    click.echo(f"ended: {outcome}; see `cyxnode job status {base58(job)}`")
                return
            genesis = (await reader.ledger.config()).genesis
            transport = Libp2pTransport(key, gate=gate_of(home, key.node_id, program_id(program), temporary=True))
            wire = Wire(transport, key, genesis, SystemClock(), members=transport.members)
            async with (
                transport.run(),
                open_presence(wire, SystemRandomness(), peers) as presence,
                sharing_peers(home, program_id(program), presence),
                nullcontext() if as_json else view.live_display(),
                trio.open_nursery() as nursery,
            ):
                metrics = None
                if watched is not None:
                    nursery.start_soon(print_progress, presence, watched)
                    if pool_traits(watched.terms.pool).counts_seconds:
                        nursery.start_soon(follow_own_script)
                    if (metrics := own_metrics(home, wire, watched, print_metrics)) is not None:
                        nursery.start_soon(follow_metrics, metrics, wire, watched)
                    if not as_json:
                        nursery.start_soon(print_blockers, wire, watched)
                async for contract in follow_contract(reader.ledger, job):
                    if metrics is not None and (contract is None or contract.closed):
                        await metrics.catch_up()
                    if as_json:
                        print_json(contract_json(contract))
                    else:
                        show_contract(view, contract)
                nursery.cancel_scope.cancel()

    with open_reporters(terms.get("report_to", ()), name=base58(job)) as record:
        try:
            trio.run(main)
        except Exception as failure:
            if not isinstance(error := causes(failure)[0], NotAMember | RpcRefused):
                raise
            raise trio.run(handle_removal, identity_folder(home, name), rpc, error) from None
    return WITHOUT_RESULT if _own_outcome(job, home, name) in ("failed", "unsold") else 0


def _is_sweep(text: str, home: Path, name: str) -> bool:
    from ...client.requester.job_index import open_job_index

    with suppress(LocalError):
        return not parse_id(text, field="job_id")  # A whole id needs no journal.
    with open_job_index(home, name) as job_index:
        return bool(job_index.sweep(text))


def _resolve(text: str, home: Path, name: str) -> JobId | None:
    """Return the contract that `text` stands for, or None for an evaluation. A whole id may be any buyer's."""
    from ...client.requester.job_index import open_job_index

    with suppress(LocalError):
        return JobId(parse_id(text, field="job_id"))
    with open_job_index(home, name) as job_index:
        job_log = job_index.find(text)
    if not traits(job_log.kind).has_contracts:
        return None
    if job_log.job is None:
        raise LocalError("has no contract to watch", field="job_id", fix=f"see cyxnode job explain {job_log.name}")
    return job_log.job


def _own_outcome(job: JobId, home: Path, name: str) -> str:
    """Return the outcome of the buyer's own job, or "". The chain forgets a contract once it is settled."""
    from ...client.record.run_view import known_outcome

    job_log = _own_log(job, home, name)
    return "" if job_log is None else known_outcome(job_log) or ""


def _own_log(job: JobId, home: Path, name: str) -> JobLog | None:
    from ...client.requester.job_index import open_job_index

    with open_job_index(home, name) as job_index:
        return job_index.lookup(base58(job))


async def follow_contract(ledger: Ledger, job: JobId) -> AsyncIterator[Contract | None]:
    """Yield a job's contract now and after each change, until it is closed.

    The last value is None if the contract's account has been deleted. Raises LocalError if there is no contract to
    begin with.
    """
    previous = await ledger.contract(job)
    if previous is None:
        fix = "check the id and --rpc; `cyxnode job result` fetches a job of yours that has ended"
        raise LocalError("no such contract: never started, or ended", field="job_id", fix=fix)
    yield previous
    while previous is not None and not previous.closed:
        await trio.sleep(POLL_INTERVAL_S)
        current = await ledger.contract(job)
        if current != previous:
            yield current
        previous = current


async def follow_progress(presence: PresenceService, contract: Contract) -> AsyncIterator[PublicProgress]:
    """Yield the progress gossip of a contract's worker until cancelled."""
    send_channel, receive_channel = trio.open_memory_channel[PublicProgress](GOSSIP_QUEUE_MAX)

    def on_message(signed: Signed[msgspec.Struct]) -> None:
        message = signed.message
        if isinstance(message, PublicProgress) and (message.job, signed.sender) == (contract.job, contract.worker):
            with suppress(trio.WouldBlock):
                send_channel.send_nowait(message)

    async with presence.wire.subscribe(job_topic(contract.job), STATUS_KINDS, on_message):
        async for progress in receive_channel:
            yield progress


def own_metrics(
    home: Path, wire: Wire, contract: Contract, on_page: Callable[[MetricsPage], None]
) -> MetricsReader | None:
    """Return a reader of a contract's metrics log, or None unless an identity of this home has bought it."""
    from ...client.profile import load_key
    from ...scheduler.buyer.metrics_reader import MetricsReader

    for path in sorted(home.glob("*/key.json")):
        with suppress(LocalError):  # The damaged key of another identity does not concern this job.
            if (key := load_key(path)).node_id == contract.requester:
                permit = key.sign(permit_message(contract.job, wire.me))
                return MetricsReader(wire.transport, contract, range(STEPS_MAX + 1), on_page, permit)
    return None


async def follow_metrics(reader: MetricsReader, wire: Wire, contract: Contract) -> None:
    """Read a worker's metrics log from its first page on, until cancelled."""
    while True:
        if contract.worker not in wire.transport.connected():
            await wire.find(contract.worker)
        await reader.catch_up()
        await trio.sleep(WORKER_POLL_S)


async def follow_blockers(wire: Wire, contract: Contract) -> AsyncIterator[Stage]:
    """Yield the blockers of a member's job and its worker's tasks between steps, until cancelled."""
    from ...scheduler.buyer.log.blocker import blocker_event
    from ...scheduler.buyer.log.delays import TASK, delay_of
    from ...scheduler.buyer.purchase.status import silence_blocker, worker_blocker
    from ...scheduler.buyer.queues import ask_queue
    from ...scheduler.contract.events import facts_of

    blocker = None
    while True:
        previous = blocker
        entry = delay = None
        listing = await ask_queue(wire, contract.worker)
        now_ms = wire.clock.unix_ms()
        if listing is None:
            blocker = previous and silence_blocker(contract.worker, wire.policy)  # Steps may still come.
        elif entry := next((entry for entry in listing.entries if entry.job == contract.job), None):
            delay = delay_of(entry, listing.sent_at_ms, now_ms)
            blocker = worker_blocker(entry, delay, None, wire.policy)
        if blocker != previous or delay is not None:
            event = blocker_event(blocker, previous)
            yield Stage(event.stage, now_ms, event.detail, delay=delay, facts=facts_of(event))
        if entry is not None and blocker is None:
            yield Stage(TASK, now_ms, entry.reason if entry.state == "running" else "")
        await trio.sleep(WORKER_POLL_S)


def contract_text(contract: Contract | None, display: Display = MARKET) -> str:
    """Describe a contract's state in one line."""
    if contract is None:
        return "ended: all payments are settled" if display.shows_prices else "ended"
    terms = contract.terms
    claim = contract.claim
    paid = (
        f"paid, {format_cyx(contract.spent)} of {format_cyx(terms.price)} CYX" if display.shows_prices else "delivered"
    )
    parts = [_state(contract), f"{contract.paid_units} of {terms.units} units {paid}"]
    if pool_traits(terms.pool).counts_seconds:
        work = f"{contract.paid_units} s {paid}" if contract.paid_units else f"for at most {duration_text(terms.units)}"
        parts[1] = f"a {kind_of_pool(terms.pool)}, {work}, not verified"
    if claim is not None:
        jurors = "1 juror" if len(claim.jury) == 1 else f"{len(claim.jury)} jurors"
        parts.append(f"an instalment of {claim.units} awaits {jurors if claim.jury else 'its jury'}")
    if contract.notice_slot and not contract.closed:
        parts.append("the buyer has given notice")
    return "  ".join([*parts, f"worker {display.with_names(base58(contract.worker))}"])


def contract_json(contract: Contract | None) -> dict[str, Any]:
    """Return a contract's state as JSON. The key `units` counts both paid and claimed units."""
    if contract is None:
        return {"state": "ended"}
    claim = contract.claim
    return {
        "state": _state(contract),
        "worker": base58(contract.worker),
        "price_micro_cyx": contract.terms.price,
        "spent_micro_cyx": contract.spent,
        "units": contract.paid_units + (0 if claim is None else claim.units),
        "units_paid": contract.paid_units,
        "units_total": contract.terms.units,
        "jurors": [base58(juror) for juror in (() if claim is None else claim.jury)],
        "notice": bool(contract.notice_slot),
    }


def _state(contract: Contract) -> str:
    if contract.closed:
        return "ended"
    return "working" if contract.claim is None else "claimed"


def show_contract(view: JobView, contract: Contract | None) -> None:
    """Print a contract's new state, and tell the view what the job now waits for."""
    stage = "completed"
    if contract is not None and not contract.closed:
        view.progress.total = contract.terms.units
        view.progress.counts_seconds = pool_traits(contract.terms.pool).counts_seconds
        view.progress.is_verified = bool(contract.terms.fee)
        stage = "started"
        if contract.claim is not None:
            stage = "seated" if contract.claim.jury else "claimed"
    view.enter(stage, ("contract", contract_text(contract, view.progress.display)))


def public_report(progress: PublicProgress, units: int) -> Measured:
    """Convert gossip into a progress event without metrics, counted in the contract's `units`."""
    step = -(-progress.progress_ppm * units // MICRO)
    step_s = (progress.ends_in_ms or 0) / 1_000 / max(1, units - step)
    return Measured(step / units, step, 0, {}, {}, step_s, 0.0)


def report_of(progress: Progress, moment: Moment) -> Measured:
    """Convert a progress sample into the event that the buyer would get.

    It has only the loss, since the names of other metrics are known only to the buyer.
    """
    batch = {"loss": moment.batch_micro[0] / 1e6} if moment.batch_micro else {}
    validation = {"loss": moment.validation_micro[0] / 1e6} if moment.validation_micro else {}
    share = moment.progress_ppm / 1e6
    step_s = progress.step_time_us / 1e6
    return Measured(share, moment.step, moment.epoch, batch, validation, step_s, moment.learning_rate_nano / 1e9)


def progress_json(progress: Progress) -> dict[str, Any]:
    """Return the worker's latest progress as JSON."""
    moment = progress.moments[-1]
    metrics = (
        TrainingMetrics().after(progress, moment, ("loss",)).named(ended=False)
    )  # only the buyer knows the other names
    return {"progress_ppm": moment.progress_ppm, "epoch": moment.epoch, "loss_micro": _loss(moment), **metrics}


def progress_rows(progress: Progress) -> list[dict[str, float]]:
    """Return rows in the format of `Run.metrics`, one for each sample that has a loss."""
    return [
        {"step": moment.step, "learning_rate": moment.learning_rate_nano / 1e9}
        | {
            name: micro[0] / 1e6
            for name, micro in (("loss", moment.batch_micro), ("validation_loss", moment.validation_micro))
            if micro
        }
        for moment in progress.moments
        if moment.batch_micro or moment.validation_micro
    ]


def _loss(moment: Moment) -> int:
    """Return the batch loss in millionths, or 0 for an inference job, which has no loss."""
    return moment.batch_micro[0] if moment.batch_micro else 0
