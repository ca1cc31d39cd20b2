"""A juror's session: what it asks for goes out as Ask, and what was shown comes back, or None."""

from __future__ import annotations

import secrets
from collections.abc import Generator
from contextlib import suppress
from dataclasses import replace

import torch

from ...protocol.errors import RemoteError
from ...protocol.ports.compute import ClaimStatus, Finding, Order
from ...protocol.tree import STATE, Part, ShownState, part_hash
from ..data.examples import Bring
from ..data.tensors import BadTensors, bytes_of_array, read_tensors
from ..device.description import CPU
from ..judging.juror import ClaimedSteps, Judgement, Verdict, judge_claim
from ..steps.computation import Computation
from ..steps.delivery import delivered_name, delivered_parts
from .case import ClaimUnderReview, StateRequest
from .work import load

Judging = Generator[StateRequest | None, ShownState | None, Finding]


def judge(order: Order, case: ClaimUnderReview, bring: Bring | None = None, device: torch.device = CPU) -> Judging:
    """Look at a claim until there is something to say. `bring`: see `Examples`."""
    compute = load(order, device, judging=True, bring=bring)
    asked = compute.order
    try:
        claimed = ClaimedSteps(asked, case.root, case.units, case.result, case.fault, case.seed, case.reference_entries)
    except RemoteError as error:
        return Finding(ClaimStatus.INVALID, str(error))
    looking = judge_claim(compute, claimed, case.drawn, seed=secrets.randbits(60), probe_key=case.probe_key)
    shown: ShownState | None = None
    while True:
        try:
            ask = looking.send(shown)
        except StopIteration as ended:
            return _finding(ended.value, compute)
        shown = None
        if ask is None:
            yield None
        else:
            # the hashes come with any part, and this is the smallest one
            wanted = StateRequest(ask.step - asked.first_step, ask.parts or (Part.BUFFERS,), ask.slices)
            shown = yield from _fetch(wanted, case, compute)


def _fetch(
    wanted: StateRequest, case: ClaimUnderReview, compute: Computation
) -> Generator[StateRequest, ShownState | None, ShownState | None]:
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


def _finding(judgement: Judgement, compute: Computation) -> Finding:
    match judgement.verdict:
        case Verdict.RIGHT:
            return Finding(
                ClaimStatus.VALID, probe=judgement.probe, state_sizes=tuple(map(compute.layout.part_bytes, STATE))
            )
        case Verdict.FALSE:
            return Finding(ClaimStatus.INVALID, judgement.reason)
        case Verdict.INCONCLUSIVE | Verdict.UNCLEAR:
            return Finding(ClaimStatus.INCONCLUSIVE, judgement.reason)
        case Verdict.NOT_SHOWN:
            return Finding(ClaimStatus.UNAVAILABLE, judgement.reason)
