"""Implements --dry-run, which validates a job and runs its first step or batch on this machine."""

from __future__ import annotations

import json
from collections.abc import Mapping
from pathlib import Path

import click

from ...client.requester.packed import write_packed
from ...common.phases import begin_phase
from ...common.text import plain_lines, size_text
from ...executor.device.determinism import choose_device, configure_environment, pin_torch
from ...executor.sandbox.programs import open_work
from ...prepare.jobs.preview import Preview
from ...protocol.contract.draw import SIGNERS_MAX
from ...protocol.errors import LocalError
from ...protocol.job_kinds import unit_word
from ...protocol.limits.trade import REFERENCE_MFLOP_PER_S
from ...protocol.order import ProgramOrder, encode_order
from ...protocol.ports.compute import Order, TrialResult
from ...protocol.precision import guarantee
from ...protocol.units import format_cyx
from ...scheduler.buyer.log.account import highest_price
from ...scheduler.buyer.request import JobRequest
from ...scheduler.buyer.spending import check_max_cost
from ..options.display import current_display

TRIAL_UNIT_MAX_MFLOP = 10 * REFERENCE_MFLOP_PER_S  # ten seconds of a CPU core


def dry_run_job(
    request: JobRequest,
    *,
    as_json: bool,
    pack: Path | None = None,
    preview: Preview | None = None,
    more_json: Mapping[str, object] | None = None,
) -> int:
    """Run the trial that a node runs before it accepts a job, and print the outcome.

    Raises LocalError if a node would decline the job. A job with large steps, or with weights on a hub, is only
    validated. If `pack` is given, the job is written to that file.
    """
    order = request.order
    assert isinstance(order, ProgramOrder)
    units = unit_word(request.kind)
    unit = "step" if request.kind == "train" else "batch"
    # Without a network, the only known cost is the jurors' minimum fee.
    check_max_cost(request.terms.max_cost, 1, request.cost_of(1))
    is_large = request.size.work_mflop > TRIAL_UNIT_MAX_MFLOP * request.units
    unit_ms = None if order.hub_files or is_large else _run_trial(request).unit_ms
    if pack is not None:
        write_packed(request, pack)
    fields = {
        units: request.units,
        f"{unit}_ms": unit_ms,
        "state_bytes": request.size.state_bytes,
        "data_bytes": sum(map(len, request.blobs.values())),
        "hub_bytes": request.hub_bytes,
        "work_mflop": request.size.work_mflop,
        "memory_mb": request.memory_mb,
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
        click.echo(json.dumps({**fields, **_preview_json(preview), **(more_json or {})}))
        return 0
    if preview:
        _print_preview(preview)
    reported_values = ", ".join(request.metrics) or f"{size_text(request.size.state_bytes)} of outputs"
    if unit_ms is None:
        from_hub = f"nodes fetch {size_text(request.hub_bytes)} of weights from the hub"
        outcome = (
            f"the order of {request.units} {units} is valid, and needs {request.memory_mb} MB of memory\n"
            f"no {unit} was tried here: {from_hub if order.hub_files else 'it would take too long'}"
        )
    else:
        subject = f"1 {unit} takes" if request.units == 1 else f"{request.units} {units} take"
        outcome = f"it works: {subject} {request.units * unit_ms / 1000:.1f} s on this machine"
    if order.ranks > 1:
        outcome += "" if unit_ms is None else ", which computes the ranks one after another"
        outcome += f"\nit needs one node with {order.ranks} free GPUs or CPU slots of {request.memory_mb} MB each"
    costs = f"{_cost_limits_text(request)}\n" if current_display().for_terms(request.terms).shows_prices else ""
    click.echo(
        f"{outcome}\n"
        f"a node would download {size_text(request.data_bytes - request.hub_bytes)} of model and data, and report "
        f"{reported_values}\n"
        f"precision {order.precision}: {fields['guarantee']}\n"
        f"{costs}"
        f"Nothing was sent{f'; the job was written to {pack}' if pack else ''}"
    )
    return 0


def _cost_limits_text(request: JobRequest) -> str:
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


def _preview_json(preview: Preview | None) -> dict[str, object]:
    fields: dict[str, object] = {"objective": preview.objective} if preview and preview.objective else {}
    for name, spans in preview.sequences.items() if preview else ():
        fields[f"{name}_example" if name else "example"] = [
            {"text": text, "trained": is_trained} for text, is_trained in spans
        ]
    return fields


def _print_preview(preview: Preview) -> None:
    if preview.objective:
        click.echo(f"objective: {preview.objective}")
    click.echo("one example as the model sees it, with the trained tokens in [[ ]]:")
    for name, spans in preview.sequences.items():
        marked = (
            click.style(f"[[{plain_lines(text)}]]", "green") if is_trained else plain_lines(text)
            for text, is_trained in spans
        )
        click.echo(f"{name}:\n" * bool(name) + "".join(marked) + "\n")


def _run_trial(request: JobRequest) -> TrialResult:
    begin_phase("trying the job on this machine")
    configure_environment()
    pin_torch()
    trial = open_work(Order(encode_order(request.order), request.blobs), choose_device("cpu")).attempt(perturbed_runs=2)
    while True:
        try:
            next(trial)
        except StopIteration as stop:
            result: TrialResult = stop.value
            break
    if result.objection:
        is_bf16 = getattr(request.order, "precision", "") == "bf16"
        fix = "add --precision float32, or " * is_bf16 + "check the first batch and the training settings"
        raise LocalError(result.objection, field="job", fix=fix)
    return result
