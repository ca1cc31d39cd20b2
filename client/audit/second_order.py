"""Builds the order and the terms with which a finished training is bought again."""

from __future__ import annotations

import os
from collections.abc import Collection, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

import msgspec
import numpy as np
import trio
from msgspec import UNSET, structs

from ...executor.steps.optimizer import table_of
from ...executor.steps.order import check_order
from ...p2p.store.store import file_store
from ...prepare.jobs.order import request_of
from ...protocol.contract.statements import FLOAT32
from ...protocol.envelope.cid import cid_of
from ...protocol.errors import LocalError
from ...protocol.limits.job import PRICE_POLL_S, PRICE_POLLS
from ...protocol.order import TrainOrder
from ...protocol.units import NodeId, base58
from ...scheduler.buyer.auction.sellers import Sellers
from ...scheduler.buyer.request import JobRequest
from ...scheduler.buyer.service import BuyerService
from ...scheduler.buyer.terms import JobTerms
from ..compose import store_quota
from ..programs import ProgramFiles
from ..requester.adapter import AdapterPlan
from ..world import SystemClock
from .paid_run import PaidRun
from .reruns import rerun_name

Blobs = dict[str, bytes | memoryview]
_INHERITED_TERMS = ("budget", "instalment", "memory_mb", "region", "required_device", "min_jurors")


async def stored_inputs(identity: Path, order: TrainOrder) -> Blobs:
    """Return those of an order's blobs that its buyer still has. They expire a week after their contract."""
    with ProgramFiles(identity).joined() as programs:
        folder = programs.store_folder(programs.slot)
        store = file_store(folder, store_quota(identity), SystemClock(), programs.other_stores)
        return {cid: blob for cid in order.blobs if (blob := await store.view(cid)) is not None}


def second_request(run: PaidRun, blobs: Blobs, changed_terms: Mapping[str, Any]) -> JobRequest:
    """Return the request for the steps that `run` has done. Its adapter goes beside its own result."""
    order, blobs = first_steps(run.order, blobs, run.steps)
    # The order's public hash must not reveal an audit, and other hardware must not end it at another step.
    order = structs.replace(order, secret=os.urandom(32), patience=UNSET)
    request = request_of(order, {cid: blobs[cid] for cid in order.blobs}, _terms(run, changed_terms))
    request = replace(request, stops_on_dead_step=True)  # Otherwise pricing may clear the order's reference.
    if run.job_log.placed is None or not run.job_log.placed.adapter:
        return request
    config = msgspec.json.decode(run.job_log.placed.adapter, type=AdapterPlan).config
    return replace(request, adapter=AdapterPlan(config).encode())


def first_steps(order: TrainOrder, blobs: Blobs, steps: int) -> tuple[TrainOrder, Blobs]:
    """Return an order that ends after `steps`, and its blobs.

    A schedule depends on the order's length, so the longer order's learning rates are sent as a table.
    """
    if steps == order.steps:
        return order, blobs
    checked = check_order(order, blobs)
    table = checked.optimizer_table or table_of(order, len(checked.program.document.names("trained")))
    table_blob = table.at_steps(np.arange(steps)).encode()
    table_cid = cid_of(table_blob)
    steps_per_epoch = checked.batches_per_epoch // order.accumulation
    order = structs.replace(order, steps=steps, epochs=-(-steps // steps_per_epoch), optimizer_table=table_cid)
    return order, blobs | {table_cid: table_blob}


def _terms(run: PaidRun, changes: Mapping[str, Any]) -> JobTerms:
    """Keep the original's limits on cost and on who reads the data, except for those in `changes`."""
    submission = run.job_log.placed
    assert submission is not None
    settings = None if run.record is None else run.record.settings()
    inherited = {} if settings is None else {name: settings.spec.get(name) for name in _INHERITED_TERMS}
    if changes.get("no_jury") or (run.job_log.min_jury == 0 and not changes.get("min_jurors")):
        inherited |= {"no_jury": True, "min_jurors": None}
    sellers = Sellers(only=frozenset(map(NodeId, submission.nodes)))
    terms = JobTerms(max_cost=submission.max_cost, sellers=sellers, name=rerun_name(run))
    return terms.updated({**inherited, **changes})


async def for_other_providers(service: BuyerService, request: JobRequest, workers: Collection[NodeId]) -> JobRequest:
    """Exclude `workers` and all keys of their homes. Raises LocalError if nobody is left, unless the job may wait."""
    members = service.party.wire.members
    homes = {worker: members.home_of(worker) for worker in workers}
    excluded = frozenset(workers).union(*(members.keys_of(home) for home in homes.values() if home is not None))
    names = ", ".join(sorted({home or base58(worker)[:8] for worker, home in homes.items()}))
    sellers = await service.resolve(request.terms.sellers)
    if sellers.only and sellers.only <= excluded:
        message = f"the job is limited to providers that have already worked on it: {names}"
        raise LocalError(message, field="node", fix="name another with --node; it can then read the model and the data")
    request = request.with_terms(sellers=replace(sellers, only=sellers.only - excluded, but=excluded))
    if sellers.only or request.terms.wait_s:  # The submission looks for named nodes, and waits.
        return request
    for _ in range(PRICE_POLLS):
        await service.presence.exchange.survey(FLOAT32)
        if any(
            node not in excluded and not offer.judge_only for node, offer in service.presence.alive(FLOAT32).items()
        ):
            return request
        await trio.sleep(PRICE_POLL_S)
    fix = "have somebody else start one with `cyxnode up`, or wait for one with --wait 12h"
    raise LocalError(f"no provider is online besides those that worked on the job: {names}", field="rerun", fix=fix)
