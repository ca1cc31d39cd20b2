"""Builds a juror's verification task from finished work."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace
from hashlib import sha256
from typing import Any

import trio
from msgspec import UNSET

from cyxnode.executor.sandbox.programs import open_work
from cyxnode.executor.training.case import case_of
from cyxnode.executor.training.judge import judge
from cyxnode.executor.training.work import TrainingWork
from cyxnode.protocol.contract.draw import drawn_units
from cyxnode.protocol.contract.statements import FLOAT32
from cyxnode.protocol.envelope.cid import cid_of
from cyxnode.protocol.messages.deal import ClaimFile
from cyxnode.protocol.order import order_hash
from cyxnode.protocol.ports.compute import Finding, JudgingTask, Order, RevealState, WorkDone, WorkSession
from cyxnode.protocol.tree import Part, ShownState
from cyxnode.protocol.units import JobId
from support.training.training_orders import CPU, result_of

KEY = b"k" * 32


def task_of(order: Order, done: WorkDone, **changes: Any) -> JudgingTask:
    """The claim for this work, with drawn units. The probe's key is KEY."""
    claim = ClaimFile(
        spec_hash=order_hash(order.encoded), units=done.units, charged=done.units, root=done.root, losses=done.losses,
        result=cid_of(done.result), result_bytes=len(done.result), ended=done.ended,
        reference_entries=done.reference_entries, fault="order" if done.fault else UNSET,
    )  # fmt: skip
    seed = sha256(order.encoded).digest()
    return replace(
        JudgingTask(claim, drawn_units(seed, JobId(bytes(32)), done.units), seed, KEY, FLOAT32, 1), **changes
    )


def shown_by(work: WorkSession) -> RevealState:
    """Return a function that reveals states directly from the worker's session."""

    async def show(leaf: int, parts: Collection[Part], slices: bytes = b"") -> ShownState:
        proven = {part: await work.show(leaf, part, slices) for part in parts}
        one = next(iter(proven.values()))
        return replace(one, parts={part: each.parts[part] for part, each in proven.items()})

    return show


def worked_here(order: Order) -> tuple[WorkDone, RevealState]:
    """Compute an order on the CPU in this process. Return its claim, and a function that reveals its states."""
    work = open_work(order, CPU)

    async def show(leaf: int, parts: Collection[Part], slices: bytes = b"") -> ShownState:
        await trio.lowlevel.checkpoint()
        states = {part: result_of(work.show(leaf, part, slices)) for part in parts}
        return replace(next(iter(states.values())), parts={part: state.parts[part] for part, state in states.items()})

    return result_of(work.work()), show


async def judged_here_from(order: Order, task: JudgingTask, done: WorkDone, session: WorkSession) -> Finding:
    """Verify the training of a sandboxed worker on the CPU in this process."""
    verification = judge(order, case_of(task, done.result))
    revealed_state = None
    while True:
        try:
            query = verification.send(revealed_state)
        except StopIteration as ended:
            finding: Finding = ended.value
            return finding
        revealed_state = query and await shown_by(session)(query.leaf, query.parts, query.slices)


def judged_here(order: Order, task: JudgingTask, done: WorkDone, work: TrainingWork) -> Finding:
    """A training's finding, with worker and juror in this process."""
    verification = judge(order, case_of(task, done.result))
    revealed_state = None
    while True:
        try:
            query = verification.send(revealed_state)
        except StopIteration as ended:
            finding: Finding = ended.value
            return finding
        proven = [result_of(work.show(query.leaf, part, query.slices)) for part in query.parts] if query else []
        revealed_state = query and replace(
            proven[0], parts={part: one.parts[part] for one in proven for part in one.parts}
        )
