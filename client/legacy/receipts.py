"""Audits receipts of version 1 and checks them against a chain. Offline verification is in `protocol.evidence`."""

from __future__ import annotations

from typing import Any

from ...ledger.client.rpc import HistoryRpc
from ...ledger.contracts.layout import LOCAL_PROGRAM_ID
from ...ledger.legacy import first_program
from ...protocol.errors import LocalError
from ...protocol.evidence.frozen.receipt1 import prove
from .escrow_history import read_history
from .jobs import audit_json

_MEMBERS_FROM = 4  # The index of the first committee member among the accounts of the `seat` instruction.


def audit(receipt: dict[str, Any]) -> dict[str, Any]:
    proof = prove(receipt)
    if proof.award is None:
        text = f"this job ended {receipt['status']} without an award"
        raise LocalError(text, field="receipt.evidence.certificate", fix="there is nothing to recompute")
    return audit_json(proof.committee.announce, proof.award)


async def check_on_chain(receipt: dict[str, Any], rpc: HistoryRpc, program: bytes) -> list[str]:
    """Compare a verified receipt with the old program's transactions. LocalError names a field that differs."""
    proof = prove(receipt)
    committee = proof.committee
    job = proof.committee.announce
    if job.program != (first_program.LOCAL_PROGRAM if program == LOCAL_PROGRAM_ID else program):
        raise LocalError("is another program than --program", field="receipt.network.program", fix="give --program")
    if await rpc.genesis_hash() != committee.genesis:
        raise LocalError("is another network than that of --rpc", field="receipt.network.genesis", fix="give its --rpc")
    history = await read_history(rpc, job.program, job.job)
    if history.opened is None or history.seated is None or history.outcome is None:
        fix = "ask a server that keeps older transactions"
        raise LocalError("the server does not know all transactions of this job", field="receipt.transactions", fix=fix)
    slot, open_instruction = history.opened
    chain_outcome = history.outcome
    signed_outcome = proof.outcome
    terms = (job.k, job.units, job.budget, job.work_deadline_s, job.nonce, job.spec_hash, job.execution_class)
    members = tuple(bytes(first_program.address(job.program, b"node", member)) for member in committee.members)
    layout = first_program.OPEN_JOB_DATA
    comparisons = {
        "evidence.announce": len(open_instruction.data) == layout.size
        and layout.unpack(open_instruction.data) == terms,
        "open_slot": slot == committee.open_slot,
        "committee": history.seated.accounts[_MEMBERS_FROM:] == members,
        "status": chain_outcome.verdict == signed_outcome.verdict,
        "worker": chain_outcome.worker == signed_outcome.worker,
        "price_micro_cyx": chain_outcome.price == signed_outcome.price,
        "paid": chain_outcome.units == signed_outcome.units,
        "result": chain_outcome.result_hash == signed_outcome.result_hash,
        "verified_by": chain_outcome.fee_mask == signed_outcome.fee_mask,
    }
    for name, matches in comparisons.items():
        if not matches:
            raise LocalError("differs from what the chain has recorded", field=f"receipt.{name}")
    return [
        f"chain: open_job in slot {slot} with the announced budget, spec hash, units and deadline",
        f"chain: seat drew these {len(members)} members",
        f"chain: settle {receipt['status']} with the same worker, price, units and result hash",
    ]
