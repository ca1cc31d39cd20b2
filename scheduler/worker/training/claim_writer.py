"""Builds the claim for a computed instalment, and stores its result, checkpoints and final state before it is sent."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from functools import partial

from msgspec import UNSET, UnsetType

from ....protocol.causes import shortened
from ....protocol.contract.accounts import Terms
from ....protocol.envelope import codec
from ....protocol.envelope.cid import CHUNK_BYTES
from ....protocol.errors import LocalError
from ....protocol.evidence.frozen.receipt3 import WorkReport, report_statement
from ....protocol.limits.compute import EVALUATIONS_MAX
from ....protocol.messages.deal import ByStep, ClaimFile
from ....protocol.order import TrainOrder
from ....protocol.ports.compute import WorkDone, WorkSession
from ....protocol.saved_weights import SAVED_PARTS, pack_saved
from ....protocol.tree import STATE
from ....protocol.units import Buffer
from ...contract.instalments import needs_state, saved_leaves, stops_early, units_charged
from ...contract.records import ContractStore, StoredClaim
from .backlog import Backlog, Instalment
from .runner import InstalmentRunner


def note_evaluation(records: ContractStore, instalment: Instalment, step: int, metrics_micro: tuple[int, ...]) -> None:
    """Store a validation result for the claim, since a restarted worker does not repeat earlier evaluations."""
    order = instalment.order
    if not isinstance(order, TrainOrder) or not metrics_micro or step > order.steps:
        return
    if order.eval_steps or step in (0, order.steps):
        interval = order.eval_steps or order.steps
        evaluations = records.of(instalment.job).evaluations
        earlier = (row for row in evaluations if order.first_step <= row[0] < step and row[0] % interval == 0)
        with suppress(LocalError):  # a full disk
            records.update(instalment.job, evaluations=(*earlier, (step, *metrics_micro)))


async def write_claim(
    records: ContractStore,
    runner: InstalmentRunner,
    terms: Terms,
    backlog: Backlog,
    instalment: Instalment,
    done: WorkDone,
    report: WorkReport,
) -> StoredClaim:
    """Store an instalment's outputs, and return the claim that refers to them.

    Raises LocalError if the disk is full, and ExecutionFailed if the device fails.
    """
    job = instalment.job
    order = instalment.order
    chain = records.chain
    store = records.data_for(records.of(job)).blobs
    result = records.of(job).script_result or await store.put(done.result, until_ms=records.kept_until_ms())
    encoded = codec.encode(report)
    signature = chain.party.wire.key.sign(report_statement(chain.config.genesis, job, result, encoded))

    # A job's first claim also has step 0, which older buyers skip. If the claim is full, only the metrics log has it.
    steps = range(order.before + 1 if order.before else 0, order.before + done.units + 1)
    evaluations = tuple(row for row in records.of(job).evaluations if row[0] in steps)[-EVALUATIONS_MAX:]
    state: str | UnsetType = UNSET
    plateau = backlog.plateau
    charged = units_charged(terms, instalment.done, order, done.units, done.result, fault=done.fault)
    if is_early_stop := stops_early(order, done.units, plateau):
        charged = max(charged, min(backlog.min_units, terms.units - instalment.done))
    if needs_state(order, done.units, ends_order=done.fault or is_early_stop):
        parts = await runner.ask(partial(_last_state, done.units))
        state = await store.put(_chunks(parts), until_ms=records.kept_until_ms())
    saved = []
    for leaf in saved_leaves(order, done.units):
        parts = await runner.ask(partial(_saved_weights, leaf))
        saved.append(await store.put(_chunks(parts), until_ms=records.kept_until_ms()))
    claim = ClaimFile(
        spec_hash=terms.spec_hash,
        units=done.units,
        root=done.root,
        losses=done.losses,
        result=result,
        charged=charged,
        result_bytes=len(done.result),
        ended=shortened(done.ended),
        report=encoded,
        report_signature=signature,
        previous=UNSET if instalment.previous is None else instalment.previous.digest,
        state=state,
        reference_entries=done.reference_entries if isinstance(order, TrainOrder) else UNSET,
        fault="order" if done.fault else UNSET,
        by_step=ByStep(tuple(saved), evaluations, plateau) if saved or evaluations or plateau else UNSET,
    )
    return StoredClaim(file=codec.encode(claim))


async def _last_state(leaf: int, session: WorkSession) -> list[Buffer]:
    return [(await session.copy(leaf, part)).parts[part] for part in STATE]


async def _saved_weights(leaf: int, session: WorkSession) -> list[Buffer]:
    return pack_saved(*[await session.copy(leaf, part) for part in SAVED_PARTS])


def _chunks(parts: list[Buffer]) -> Iterator[bytes]:
    for part in parts:
        for start in range(0, len(part), CHUNK_BYTES):
            yield bytes(part[start : start + CHUNK_BYTES])
