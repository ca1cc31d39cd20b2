"""A juror's session: what it asks for goes out as Ask, and what was shown comes back, or None."""

from __future__ import annotations

import secrets
from collections.abc import Generator

import torch

from ...protocol.contract.statements import Kind
from ...protocol.errors import RemoteError
from ...protocol.ports.compute import Finding, Order
from ...protocol.tree import Part, ShownState
from ..data.examples import Bring
from ..device.description import CPU
from ..judging.juror import Claimed, Judgement, Verdict, judge_claim, judge_unit
from .case import Case, Wanted
from .work import load

Judging = Generator[Wanted | None, ShownState | None, Finding]


def judge(order: Order, case: Case, bring: Bring | None = None, device: torch.device = CPU) -> Judging:
    """Look at a claim until there is something to say. `bring`: see `Examples`."""
    compute = load(order, device, judging=True, bring=bring)
    asked = compute.order
    try:
        claimed = Claimed(asked, case.root, case.units, case.result, case.fault)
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
            shown = yield Wanted(ask.step - asked.first_step, ask.parts or (Part.BUFFERS,))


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
        case _:
            return Finding(None, judgement.unit or 0, judgement.reason)
