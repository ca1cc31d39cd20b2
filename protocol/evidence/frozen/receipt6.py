"""Receipt version 6: version 4 with evidence of protocol version 3. After its release it never changes.

A stage's last leaf now covers its last step too, so it differs from the first leaf of the next stage, which covers only
the state. `last_leaf` is that state's hash, and `last_step` what else the leaf covers; it is empty for older claims.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from blake3 import blake3

from ...errors import RemoteError
from . import receipt4, receipt5
from .receipt4 import STARTS, _order, _total_report, is_leaf

_STEP_BYTES = 36  # the hash of the gradient, and the float32 loss


@dataclass(frozen=True, slots=True)
class ProvenStage(receipt4.ProvenStage):
    last_step: bytes = b""


class ReceiptFormat(receipt4.ReceiptFormat):
    version = 6
    protocols = receipt5.ReceiptFormat.protocols

    def derive_stages(self, stages: Sequence[receipt4.ProvenStage]) -> dict[str, Any]:
        entries: list[dict[str, Any]] = []
        for index, stage in enumerate(stages):
            try:
                entries.append(self.stage_entry(stage) | _continuation(stages[index - 1] if index else None, stage))
            except RemoteError as error:
                raise RemoteError(f"stages[{index}]: {error}") from None
        paid = {name: sum(one["paid"][name] for one in entries) for name in ("worker", "jurors", "treasury")}
        units = {"paid": sum(one["units"]["paid"] for one in entries), "all": entries[0]["units"]["all"]}
        total = {"paid_micro_cyx": sum(paid.values()), **paid, "units": units}
        return {"stages": entries, "total": total | _total_report([one["metrics"] for one in entries])}

    def stage_entry(self, stage: receipt4.ProvenStage) -> dict[str, Any]:
        assert isinstance(stage, ProvenStage)
        return super().stage_entry(stage) | {"last_step": stage.last_step.hex()}

    def open_stage(self, network: dict[str, Any], entry: dict[str, Any]) -> ProvenStage:
        stage, step = super().open_stage(network, entry), bytes.fromhex(entry.get("last_step", ""))
        return ProvenStage(stage.found, stage.order, stage.first_proof, stage.last_leaf, stage.last_proof, step)


def _continuation(before: receipt4.ProvenStage | None, stage: receipt4.ProvenStage) -> dict[str, Any]:
    """As in version 4. A later order may also name the reference for dead steps, which changes no result."""
    order, claim = _order(stage), stage.found.claim
    if before is None or order["kind"] != "train":
        return receipt4._continuation(before, stage)
    earlier, last = _order(before), before.found.claim
    assert last is not None and isinstance(before, ProvenStage)
    if claim is None or stage.found.contract.status not in ("CARRIED", "PAID"):
        raise RemoteError("it has no claim that was paid")
    first_unit, ended = order["first_step"], earlier.get("first_step", 0) + last.charged
    for name in (*STARTS["train"], "reference_entries"):
        order.pop(name, None)
        earlier.pop(name, None)
    if earlier != order or before.found.contract.requester != stage.found.contract.requester:
        raise RemoteError("it belongs to another job than the stage before")
    if first_unit != ended:
        raise RemoteError(f"it begins after unit {first_unit}, and the stage before ended with unit {ended}")
    leaf = blake3(before.last_leaf + before.last_step).digest() if before.last_step else before.last_leaf
    well_formed = len(before.last_leaf) == 32 and len(before.last_step) in (0, _STEP_BYTES)
    if not well_formed or not is_leaf(last.root, last.charged + 1, last.charged, leaf, before.last_proof):
        raise RemoteError("the stage before does not prove its last state")
    if stage.first_proof and not is_leaf(claim.root, claim.charged + 1, 0, before.last_leaf, stage.first_proof):
        raise RemoteError("it does not begin from the last state of the stage before")
    return {"first_unit": first_unit, "chained": bool(stage.first_proof)}
