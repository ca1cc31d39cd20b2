"""`submit train | predict --dry-run`: the first unit of an order, tried on this machine."""

from __future__ import annotations

import json
from pathlib import Path

import click

from ...client.requester.packed import write_packed
from ...common.phases import begin_phase
from ...common.text import plain_lines, size_text
from ...executor.device.determinism import choose_device, configure_environment, pin_torch
from ...executor.worker.programs import open_work
from ...frontend.jobs.preview import Preview
from ...protocol.contract.draw import SIGNERS_MAX
from ...protocol.errors import LocalError
from ...protocol.limits.trade import REFERENCE_MFLOP_PER_S
from ...protocol.order import ProgramOrder, encode_order
from ...protocol.ports.compute import Order, TrialResult
from ...protocol.precision import guarantee
from ...protocol.units import format_cyx
from ...scheduler.buyer.log.account import highest_price
from ...scheduler.buyer.request import JobRequest
from ...scheduler.buyer.spending import check_max_cost

TRIED_UNIT_MAX_MFLOP = 10 * REFERENCE_MFLOP_PER_S  # ten seconds of a CPU core


def try_here(request: JobRequest, *, as_json: bool, pack: Path | None = None, preview: Preview | None = None) -> int:
    """Do what a node does before it binds itself, and say what it found. Raises LocalError where it would decline.
    A training that works is written to `pack`. An order with large steps, or with weights on a hub, is only checked."""
    order = request.order
    assert isinstance(order, ProgramOrder)
    units, unit = ("steps", "step") if request.kind == "train" else ("batches", "batch")
    check_max_cost(request.terms.max_cost, 1, request.cost_of(1))  # of all prices, only a juror's least fee is known
    is_large = request.size.work_mflop > TRIED_UNIT_MAX_MFLOP * request.units
    unit_ms = None if order.hub_files or is_large else _tried(request).unit_ms
    if pack is not None:
        write_packed(request, pack)
    facts = {
        units: request.units,
        f"{unit}_ms": unit_ms,
        "state_bytes": request.size.state_bytes,
        "data_bytes": sum(map(len, request.blobs.values())),
        "hub_bytes": request.hub_bytes,
        "work_mflop": request.size.work_mflop,
        "memory_mb": request.size.memory_mb,
        "metrics": list(request.metrics),
        "gpus": order.ranks,
        "precision": order.precision,
        "guarantee": guarantee(order.precision),
        "budget_micro_cyx": request.terms.budget or None,
        "max_cost_micro_cyx": request.terms.max_cost or None,
        "juror_fee_micro_cyx": request.fee(),
        "instalment_s": request.terms.instalment_s,
    }
    if as_json:
        click.echo(json.dumps(facts | _preview_facts(preview)))
        return 0
    if preview:
        _print_preview(preview)
    told = ", ".join(request.metrics) or f"{size_text(request.size.state_bytes)} of outputs"
    if unit_ms is None:
        from_hub = f"nodes fetch {size_text(request.hub_bytes)} of weights from the hub"
        outcome = (
            f"the order of {request.units} {units} is valid, and needs {request.size.memory_mb} MB of memory\n"
            f"no {unit} was tried here: {from_hub if order.hub_files else 'it would take too long'}"
        )
    else:
        outcome = f"it works: {request.units} {units} take {request.units * unit_ms / 1000:.1f} s on this machine"
    if order.ranks > 1:
        outcome += "" if unit_ms is None else ", which computes the ranks one after another"
        outcome += f"\nit needs one node with {order.ranks} free GPUs or CPU slots of {request.size.memory_mb} MB each"
    click.echo(
        f"{outcome}\n"
        f"a node would download {size_text(request.data_bytes - request.hub_bytes)} of model and data, and report "
        f"{told}\n"
        f"precision {order.precision}: {facts['guarantee']}\n"
        f"{_limits(request)}\n"
        f"Nothing was sent{f'; the job was written to {pack}' if pack else ''}"
    )
    return 0


def _limits(request: JobRequest) -> str:
    budget = f"{format_cyx(request.terms.budget)} CYX for all contracts" if request.terms.budget else "from live prices"
    minutes = request.terms.instalment_s / 60
    text = (
        f"budget {budget}; each instalment (about {minutes:.3g} min of work) pays up to {SIGNERS_MAX} "
        f"jurors {format_cyx(request.fee())} CYX or more each"
    )
    if request.terms.max_cost:
        price = format_cyx(highest_price(request.terms.max_cost, request.fee()))
        text += f"; a max_cost of {format_cyx(request.terms.max_cost)} CYX allows a price of {price} CYX at most"
    return text


def _preview_facts(preview: Preview | None) -> dict[str, object]:
    facts: dict[str, object] = {"objective": preview.objective} if preview and preview.objective else {}
    for name, runs in preview.sequences.items() if preview else ():
        facts[f"{name}_example" if name else "example"] = [{"text": text, "trained": on} for text, on in runs]
    return facts


def _print_preview(preview: Preview) -> None:
    if preview.objective:
        click.echo(f"objective: {preview.objective}")
    click.echo("one example as the model sees it, with the trained tokens in [[ ]]:")
    for name, runs in preview.sequences.items():
        marked = (click.style(f"[[{plain_lines(text)}]]", "green") if on else plain_lines(text) for text, on in runs)
        click.echo(f"{name}:\n" * bool(name) + "".join(marked) + "\n")


def _tried(request: JobRequest) -> TrialResult:
    begin_phase("trying the job on this machine")
    configure_environment()
    pin_torch()
    trying = open_work(Order(encode_order(request.order), request.blobs), choose_device("cpu")).attempt(
        perturbed_runs=2
    )
    while True:
        try:
            next(trying)
        except StopIteration as ended:
            found: TrialResult = ended.value
            break
    if found.objection:
        raise LocalError(found.objection, field="job", fix="check the first batch and the training settings")
    return found
