"""Receipt version 4: a job that was bought in stages. After its release it never changes.

The fields of version 3 describe the last contract. `stages` holds every contract that the result is built on, the last
one included, and `total` their sum. Each stage shows its order, so a verifier sees that one job went on.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from hashlib import sha256
from typing import Any

import msgspec
from blake3 import blake3

from ...errors import LocalError, RemoteError
from . import receipt3
from .receipt2 import Settled

STAGE_FIELDS = (
    "job", "worker", "status", "price_micro_cyx", "paid", "units", "verified_by", "result", "draw", "evidence",
    "metrics",
)  # fmt: skip
STARTS = {"train": ("first_step", "first_state"), "predict": ("first_batch", "first_outputs")}
"""The fields of an order that say after how many units it begins, and from which blob."""


@dataclass(frozen=True, slots=True)
class ProvenStage:
    """One contract with its encoded order. Of a training also the Merkle proofs of its first and last leaf: the first
    leaf is the last one of the stage before. A proof that nobody has is empty."""

    found: Settled
    order: bytes
    first_proof: tuple[bytes, ...] = ()
    last_leaf: bytes = b""
    last_proof: tuple[bytes, ...] = ()


class ReceiptFormat(receipt3.ReceiptFormat):
    version = 4
    fields = (*receipt3.ReceiptFormat.fields, "stages", "total")

    def derive_stages(self, stages: Sequence[ProvenStage]) -> dict[str, Any]:
        """`stages` and `total`. RemoteError names the stage that does not follow from the one before."""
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

    def stage_entry(self, stage: ProvenStage) -> dict[str, Any]:
        """What a receipt says of one stage by itself."""
        derived = self.derive(stage.found)
        return {name: derived[name] for name in STAGE_FIELDS} | {
            "order": stage.order.hex(),
            "first_proof": [node.hex() for node in stage.first_proof],
            "last_leaf": stage.last_leaf.hex(),
            "last_proof": [node.hex() for node in stage.last_proof],
        }

    def open_stage(self, network: dict[str, Any], entry: dict[str, Any]) -> ProvenStage:
        first, last = (tuple(map(bytes.fromhex, entry[name])) for name in ("first_proof", "last_proof"))
        found = self.open({**entry, "network": network})
        return ProvenStage(found, bytes.fromhex(entry["order"]), first, bytes.fromhex(entry["last_leaf"]), last)

    def verify(self, receipt: dict[str, Any]) -> Settled:
        found, stages = super().verify(receipt), []
        for index, entry in enumerate(receipt["stages"]):
            try:
                stages.append(self.open_stage(receipt["network"], entry))
            except RemoteError as error:
                raise RemoteError(f"stages[{index}].{error}") from None
        if len(stages) < 2 or stages[-1].found != found:
            raise LocalError("do not end with the receipt's own contract", field="receipt.stages")
        for name, value in self.derive_stages(stages).items():
            if receipt[name] != value:
                raise LocalError("does not follow from the evidence", field=f"receipt.{name}")
        return found


def _total_report(reports: Sequence[dict[str, Any]]) -> dict[str, int]:
    """The sum of the compute times, and the GPU utilisation weighted by them; each only if all stages state it."""
    if not all("compute_time_ms" in one for one in reports):
        return {}
    total = {"compute_time_ms": sum(one["compute_time_ms"] for one in reports)}
    if total["compute_time_ms"] and all("gpu_utilization_ppm" in one for one in reports):
        busy = sum(one["gpu_utilization_ppm"] * one["compute_time_ms"] for one in reports)
        total["gpu_utilization_ppm"] = busy // total["compute_time_ms"]
    return total


def _continuation(before: ProvenStage | None, stage: ProvenStage) -> dict[str, Any]:
    """Where a stage begins, and whether it is proven that it began from the last state of the stage `before`."""
    order, claim = _order(stage), stage.found.claim
    unit_field, blob_field = STARTS[order["kind"]]
    first_unit, blob = order.pop(unit_field), order.pop(blob_field)
    if claim is None or stage.found.contract.status not in ("CARRIED", "PAID"):
        raise RemoteError("it has no claim that was paid")
    if before is None:
        if first_unit:
            raise RemoteError(f"it begins after unit {first_unit}, and no stage comes before it")
        return {"first_unit": 0, "chained": True}
    earlier, last = _order(before), before.found.claim
    assert last is not None
    ended = earlier.pop(unit_field, 0) + last.charged
    earlier.pop(blob_field, None)
    if earlier != order or before.found.contract.requester != stage.found.contract.requester:
        raise RemoteError("it belongs to another job than the stage before")
    if first_unit != ended:
        raise RemoteError(f"it begins after unit {first_unit}, and the stage before ended with unit {ended}")
    if order["kind"] == "predict":
        if blob != last.result:
            raise RemoteError("it does not begin with the outputs of the stage before")
        return {"first_unit": first_unit, "chained": True}
    if not is_leaf(last.root, last.charged + 1, last.charged, before.last_leaf, before.last_proof):
        raise RemoteError("the stage before does not prove its last state")
    if stage.first_proof and not is_leaf(claim.root, claim.charged + 1, 0, before.last_leaf, stage.first_proof):
        raise RemoteError("it does not begin from the last state of the stage before")
    return {"first_unit": first_unit, "chained": bool(stage.first_proof)}


def _order(stage: ProvenStage) -> dict[str, Any]:
    """As a plain map, so that fields of later releases are compared too."""
    if sha256(stage.order).digest() != stage.found.contract.terms.spec_hash:
        raise RemoteError("its order is not the one that was awarded")
    try:
        order = msgspec.msgpack.decode(stage.order, type=dict[str, Any])
    except msgspec.MsgspecError as error:
        raise RemoteError(f"its order cannot be read: {error}") from None
    if order.get("kind") not in STARTS:
        raise RemoteError("only trainings and predictions have stages")
    return order


def is_leaf(root: bytes, count: int, index: int, leaf: bytes, proof: Sequence[bytes]) -> bool:
    """Whether `proof` leads from leaf `index` of `count` to `root`. A node without a partner is carried up."""
    node, partners = blake3(b"\0" + leaf).digest(), list(proof)
    while count > 1:
        if index ^ 1 < count:
            if not partners or len(partner := partners.pop(0)) != 32:
                return False
            node = blake3(b"\1" + (partner + node if index % 2 else node + partner)).digest()
        index, count = index // 2, (count + 1) // 2
    return node == root and not partners
