"""A juror's session: what it asks for goes out as Ask, and what was shown comes back, or None."""

from __future__ import annotations

import secrets
from collections.abc import Generator
from contextlib import suppress
from dataclasses import replace

import torch

from ...protocol.contract.statements import Kind
from ...protocol.errors import RemoteError
from ...protocol.ports.compute import Finding, Order
from ...protocol.tree import Part, ShownState, part_hash
from ..data.examples import Bring
from ..data.tensors import BadTensors, bytes_of_array, read_tensors
from ..device.description import CPU
from ..judging.juror import Claimed, Judgement, Verdict, judge_claim, judge_unit
from ..steps.computation import Computation
from ..steps.delivery import delivered_name, delivered_parts
from .case import Case, Wanted
from .work import load

Judging = Generator[Wanted | None, ShownState | None, Finding]


def judge(order: Order, case: Case, bring: Bring | None = None, device: torch.device = CPU) -> Judging:
    """Look at a claim until there is something to say. `bring`: see `Examples`."""
    compute = load(order, device, judging=True, bring=bring)
    asked = compute.order
    try:
        claimed = Claimed(asked, case.root, case.units, case.result, case.fault, case.seed, case.reference_entries)
    except RemoteError as error:
        return Finding(Kind.FALSE, case.units, str(error))
    seed = secrets.randbits(60)
    if case.objected:
        looking = judge_unit(compute, claimed, case.objected, seed=seed)
    else:
        looking = judge_claim(compute, claimed, case.drawn, count=case.count, seed=seed)
    shown: ShownState | None = None
    while True:
        try:
            ask = looking.send(shown)
        except StopIteration as ended:
            return _finding(ended.value, case)
        shown = None
        if ask is None:
            yield None
        else:
            # the hashes come with any part, and this is the smallest one
            wanted = Wanted(ask.step - asked.first_step, ask.parts or (Part.BUFFERS,), ask.slices)
            shown = yield from _fetch(wanted, case, compute)


def _fetch(wanted: Wanted, case: Case, compute: Computation) -> Generator[Wanted, ShownState | None, ShownState | None]:
    """Large parts of the last state are in the result, which is here already. If they are not, the worker is asked."""
    here = [part for part in wanted.parts if part in delivered_parts(compute.order) and part is not Part.BUFFERS]
    if wanted.leaf != case.units or wanted.slices or not here:
        return (yield wanted)
    others = tuple(part for part in wanted.parts if part not in here)
    shown = yield replace(wanted, parts=others or (Part.BUFFERS,))
    if shown is None:
        return None
    with suppress(BadTensors, KeyError):
        delivered = read_tensors(case.delivered)
        parts: dict[Part, bytes] = {
            part: b"".join(bytes_of_array(delivered[delivered_name(part, name)]) for name in compute.layout.names(part))
            for part in here
        }
        if all(part_hash(data) == shown.hashes.of(part) for part, data in parts.items()):
            return replace(shown, parts={**shown.parts, **parts})
    return (yield wanted)


def _finding(judgement: Judgement, case: Case) -> Finding:
    match judgement.verdict:
        case Verdict.RIGHT:
            return Finding(Kind.RIGHT, 0, "")
        case Verdict.FALSE:
            # after an objection, a unit that the first jury had to check and that is plainly wrong is its fault, too
            overlooked = judgement.grave and case.objected in case.drawn[: case.count]
            return Finding(
                Kind.OVERLOOKED if overlooked else Kind.FALSE, judgement.unit or case.units, judgement.reason
            )
        case Verdict.INCONCLUSIVE:
            return Finding(Kind.INCONCLUSIVE, judgement.unit or case.units, judgement.reason)
        case _:
            return Finding(None, judgement.unit or 0, judgement.reason, judgement.verdict is Verdict.NOT_SHOWN)
