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
    """A job's successful instructions that the RPC server still has. `outcome` is the last settlement."""

    opened: tuple[int, PastInstruction] | None = None  # with its slot
    seated: PastInstruction | None = None
    outcome: Outcome | None = None


async def read_history(rpc: HistoryRpc, program: bytes, job: bytes) -> EscrowHistory:
    """Read the history of a job's escrow account. Raises RemoteError if the server's response is malformed."""
    account = bytes(address(program, b"job", job))
    history = EscrowHistory()
    for signature, _ in reversed(signatures_and_slots(await rpc.signatures(account, limit=JOB_TRANSACTIONS_MAX))):
        transaction = await read_transaction(rpc, signature)
        if transaction is None or transaction.error is not None:
            continue
        for index, instruction in enumerate(transaction.instructions):
            if instruction.program != program or not instruction.data or account not in instruction.accounts:
                continue
            if instruction.data[0] == OPEN_JOB:
                history.opened = (transaction.slot, instruction)
            elif instruction.data[0] == SEAT:
                history.seated = instruction
            elif instruction.data[0] == SETTLE:
                history.outcome = _outcome(job, signature, transaction.instructions[index - 1], instruction)
    return history


def _outcome(job: bytes, signature: str, precompile: PastInstruction, settle: PastInstruction) -> Outcome:
    try:
        verdict, mask, units, price, worker, result_hash, round_ = SETTLE_DATA.unpack(settle.data)
    except struct.error as error:
        raise RemoteError(f"a settlement cannot be read: {error}") from None
    votes = tuple(
        (statement.signer, statement.signature)
        for statement in statements_in(precompile.data)
        if statement.signer != worker
    )
    return Outcome(job, verdict, worker, price, units, result_hash, mask, round_, votes, signature, "")
