"""The evidence of a job's contracts, kept stage by stage, and the receipt over all of them."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any

from ...protocol.envelope.identity import KeyPair
from ...protocol.errors import RemoteError
from ...protocol.evidence.frozen import receipt3, receipt4
from ...protocol.evidence.frozen.receipt4 import is_leaf
from ...protocol.evidence.frozen.receipt6 import ProvenStage
from ...protocol.evidence.receipt import NEWEST, STAGED, format_for, open_receipt
from ...protocol.order import decode_order
from ...protocol.tree import state_hash
from ...protocol.units import Buffer
from ..chronicle.facts import Kept
from ..deal.cases import Case
from ..deal.office import Office
from ..purchase.absence import approvals
from ..purchase.purchase import Purchase
from .plan import read_stages, write_stage
from .record import JobRecord, build_receipt

OWN_FIELDS = ("network", "transactions", "timeline_ms", "completed_in_ms")  # that the evidence does not give again
Receipt = dict[str, Any]


@dataclass(frozen=True, slots=True)
class StageLog:
    """Of one job. Evidence that does not hold costs the receipt, and never the result."""

    record: JobRecord
    office: Office

    def before(self, unit: int) -> list[dict[str, Any]]:
        """The stages that lead up to this unit."""
        return read_stages(self.record.journal, self.record.told.number, unit)

    def add(self, purchase: Purchase) -> None:
        """A contract that the next one goes on from."""
        if (receipt := self._own_receipt(purchase)) is not None:
            case, told = purchase.cases.of(purchase.job), self.record.told
            receipt["completed_in_ms"] = told.last_ms - told.placed_at_ms
            write_stage(self.record.journal, told.number, decode_order(case.order).before, _stage(receipt, case))

    def receipt(self, last: Purchase) -> Receipt | None:
        """Over the job's last contract and all stages before it."""
        own, case = self._own_receipt(last), last.cases.of(last.job)
        if own is None or not (earlier := self.before(decode_order(case.order).before)):
            return own
        return self._chained([*earlier, _stage(own, case)]) or own

    async def last_result(self, unit: int) -> tuple[Buffer, Receipt | None] | None:
        """What the stages up to this unit have brought; None if there are none, or the store has it no more."""
        if not (stages := self.before(unit)):
            return None
        result = await self.office.data.store.view(stages[-1]["result"]["uri"].removeprefix("ipfs://"))
        return None if result is None else (result, self._chained(stages))

    def _own_receipt(self, purchase: Purchase) -> Receipt | None:
        record, case, contract = self.record, purchase.cases.of(purchase.job), purchase.contract
        if record.told.evidence.get("claim") != case.file:
            record.tell(Kept("claim", case.file))
        for juror, opinion in approvals(self.office, contract, case.opinions).items():
            if juror in contract.right:
                contract = replace(contract, draw=opinion.message.draw)  # an ended contract does not tell it
                if record.told.opinions.get(juror) != opinion.raw:
                    record.tell(Kept("opinion", opinion.raw, juror))
        try:
            return build_receipt(record.told, self.office, contract, accepted=case.accepted)
        except RemoteError as error:
            record.trouble(f"no receipt: {error}")
            return None

    def _chained(self, stages: Sequence[dict[str, Any]]) -> Receipt | None:
        try:
            return staged_receipt(stages, self.office.party.wire.key)
        except RemoteError as error:
            self.record.trouble(f"the receipt does not cover the earlier stages: {error}")
            return None


def _stage(receipt: Receipt, case: Case) -> dict[str, Any]:
    stage = ProvenStage(open_receipt(receipt), case.order, case.first_proof)
    if (last := case.last_state) is not None:
        step = last.hashes.gradient + last.hashes.loss
        stage = replace(stage, last_leaf=state_hash(last.hashes), last_proof=last.proof, last_step=step)
    return STAGED.stage_entry(stage) | {name: receipt[name] for name in OWN_FIELDS}


def staged_receipt(records: Sequence[dict[str, Any]], key: KeyPair) -> Receipt:
    """Over one stage or more. Raises RemoteError when they do not follow from one another."""
    stages: list[ProvenStage] = []
    for record in records:
        stage = STAGED.open_stage(record["network"], record)
        claim, first = stage.found.claim, stages[-1].last_leaf if stages else b""
        if claim is None or not is_leaf(claim.root, claim.charged + 1, 0, first, stage.first_proof):
            stage = replace(stage, first_proof=())  # a worker must not spoil the receipt with a false proof
        stages.append(stage)
    # a receipt that release 0.3.0 could write keeps its bytes
    is_older = all(format_for(one.found.evidence) is not NEWEST and not one.last_step for one in stages)
    single, staged = (receipt3.ReceiptFormat(), receipt4.ReceiptFormat()) if is_older else (NEWEST, STAGED)
    writer = staged if len(stages) > 1 else single
    receipt = {"version": writer.version, **{name: records[-1][name] for name in OWN_FIELDS}}
    receipt |= writer.derive(stages[-1].found) | (staged.derive_stages(stages) if len(stages) > 1 else {})
    return writer.sign(receipt, key)
