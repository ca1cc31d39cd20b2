"""Reads the transactions of a job's escrow in the Solana program of release 0.1.0."""

from __future__ import annotations

import struct
from dataclasses import dataclass

from ...ledger.client.past_transaction import read_transaction, signatures_and_slots
from ...ledger.client.rpc import HistoryRpc
from ...ledger.legacy.first_program import OPEN_JOB, SEAT, SETTLE, SETTLE_DATA, address
from ...ledger.limits import JOB_TRANSACTIONS_MAX
from ...ledger.runtime.calls import PastInstruction
from ...ledger.runtime.precompile import statements_in
from ...protocol.errors import RemoteError
from ...protocol.evidence.frozen.committee1 import Outcome


@dataclass(slots=True)
class EscrowHistory:
    """What succeeded for one job, as far as the server remembers. `outcome` is the last settlement."""

    opened: tuple[int, PastInstruction] | None = None  # with its slot
    seated: PastInstruction | None = None
    outcome: Outcome | None = None


async def read_history(rpc: HistoryRpc, program: bytes, job: bytes) -> EscrowHistory:
    """Raises RemoteError when the server's answer is malformed."""
    account = bytes(address(program, b"job", job))
    history = EscrowHistory()
    for signature, _ in reversed(signatures_and_slots(await rpc.signatures(account, limit=JOB_TRANSACTIONS_MAX))):
        past = await read_transaction(rpc, signature)
        if past is None or past.error is not None:
            continue
        for index, one in enumerate(past.instructions):
            if one.program != program or not one.data or account not in one.accounts:
                continue
            if one.data[0] == OPEN_JOB:
                history.opened = (past.slot, one)
            elif one.data[0] == SEAT:
                history.seated = one
            elif one.data[0] == SETTLE:
                history.outcome = _outcome(job, signature, past.instructions[index - 1], one)
    return history


def _outcome(job: bytes, signature: str, precompile: PastInstruction, settle: PastInstruction) -> Outcome:
    try:
        verdict, mask, units, price, worker, result_hash, round_ = SETTLE_DATA.unpack(settle.data)
    except struct.error as error:
        raise RemoteError(f"a settlement cannot be read: {error}") from None
    votes = tuple((one.signer, one.signature) for one in statements_in(precompile.data) if one.signer != worker)
    return Outcome(job, verdict, worker, price, units, result_hash, mask, round_, votes, signature, "")
