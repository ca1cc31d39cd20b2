"""Rebuilds the receipts of contracts from before release 0.4.0."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from typing import Any

from ...protocol.contract.accounts import Contract
from ...protocol.envelope.identity import KeyPair
from ...protocol.errors import RemoteError
from ...protocol.evidence.frozen.protocol1 import Opinion
from ...protocol.evidence.frozen.receipt2 import Evidence, Network
from ...protocol.evidence.frozen.receipt4 import ProvenStage
from ...protocol.evidence.frozen.receipt5 import VERSION_4
from ...protocol.evidence.receipt import format_for
from ...protocol.tree import state_hash
from ..contract.records import StoredContract


def prove_former_stage(
    contract: Contract, stored: StoredContract, evidence: Evidence, network: Network, key: KeyPair
) -> ProvenStage:
    """Return the receipt stage of an old contract, given its award, its claim and all unverified juror opinions.

    The chain no longer has the draw number and the fault flag, so they are recovered from the opinions. Raises
    RemoteError if the evidence does not show that the claim was approved or accepted.
    """
    approvals = dict[bytes, bytes]()
    draw = 0
    fault = stored.fault
    for raw in evidence.opinions:
        for faulty in (False, True):
            with suppress(RemoteError):
                opinion = VERSION_4.open_envelope(raw, network.genesis, Opinion)
                single_opinion = replace(evidence, opinions=(raw,))
                outcome = VERSION_4.settle(network, single_opinion, draw=opinion.message.draw, fault=faulty)
                if outcome.contract.right and opinion.sender in contract.signers and opinion.message.draw >= draw:
                    approvals = (approvals if opinion.message.draw == draw else {}) | {opinion.sender: raw}
                    draw = opinion.message.draw
                    fault = faulty
    if not approvals and not stored.accepted:
        raise RemoteError("no juror's approval of the claim is available")
    evidence = replace(evidence, opinions=tuple(raw for _, raw in sorted(approvals.items())))
    writer = format_for(evidence)
    settled = writer.settle(network, evidence, draw=draw, fault=fault)
    if stored.accepted:
        settled = writer.accept(settled, key, contract.paid_units)
    stage = ProvenStage(settled, stored.order, stored.first_proof)
    if stored.last_state is None:
        return stage
    return replace(stage, last_leaf=state_hash(stored.last_state.hashes), last_proof=stored.last_state.proof)


def encode_former_stage(stage: ProvenStage) -> dict[str, Any]:
    """Return the journal entry of an old contract: a stage of receipt version 4, as release 0.3.0 stored it."""
    return VERSION_4.stage_entry(stage) | {"network": VERSION_4.derive(stage.found)["network"]}


def former_receipt(stages: list[ProvenStage], buyer_fields: dict[str, Any], key: KeyPair) -> dict[str, Any]:
    """Return the signed receipt of a job whose contracts are all old, in the format that their release wrote."""
    settled = stages[-1].found
    writer = VERSION_4 if len(stages) > 1 else format_for(settled.evidence)
    staged = VERSION_4.derive_stages(stages) if len(stages) > 1 else {}
    return writer.sign({"version": writer.version, **buyer_fields, **writer.derive(settled), **staged}, key)
