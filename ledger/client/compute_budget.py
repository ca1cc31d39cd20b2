"""The compute limit and the priority fee of a transaction.

The limit follows a simulation of the very transaction: leaders rank by fee over requested units, so the default of
200,000 an instruction loses even where nobody pays. The price follows what landed lately on the same accounts, rises
after each transaction that expired, and never exceeds the policy's maximum.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Any

from solders.instruction import Instruction
from solders.pubkey import Pubkey

from ...protocol.errors import ChainUnreachable
from ..limits import (
    COMPUTE_UNITS_MARGIN_PERCENT,
    COMPUTE_UNITS_MAX,
    PRICE_AFTER_MISS,
    PRICE_RAISE_FACTOR,
    PRIORITY_FEE_ACCOUNTS_MAX,
)
from ..runtime.addresses import ED25519_PRECOMPILE
from .rpc import Rpc

COMPUTE_BUDGET_PROGRAM = Pubkey.from_string("ComputeBudget111111111111111111111111111111")
LAMPORTS_PER_SIGNATURE = 5_000  # the base fee of Solana
BUDGET_UNITS = 300  # what two instructions of the compute-budget program cost themselves
_SET_UNIT_LIMIT = 2
_SET_UNIT_PRICE = 3
_MICRO = 1_000_000


def set_budget(units: int, price: int) -> list[Instruction]:
    """Limit in compute units, price in micro-lamports for each of them."""
    limit = Instruction(COMPUTE_BUDGET_PROGRAM, struct.pack("<BI", _SET_UNIT_LIMIT, units), [])
    priority = Instruction(COMPUTE_BUDGET_PROGRAM, struct.pack("<BQ", _SET_UNIT_PRICE, price), [])
    return [limit, priority] if price else [limit]


def fee_of(instructions: Sequence[Instruction], signers: int) -> int:
    """The lamports that a transaction of ours costs. Signatures that the precompile checks are paid for too."""
    checked = sum(one.data[0] for one in instructions if one.program_id == ED25519_PRECOMPILE)
    budget = {
        one.data[0]: int.from_bytes(one.data[1:], "little")
        for one in instructions
        if one.program_id == COMPUTE_BUDGET_PROGRAM
    }
    priority = -(-budget.get(_SET_UNIT_LIMIT, 0) * budget.get(_SET_UNIT_PRICE, 0) // _MICRO)
    return LAMPORTS_PER_SIGNATURE * (signers + checked) + priority


async def going_price(rpc: Rpc, instructions: Sequence[Instruction]) -> int:
    """Micro-lamports a unit that three quarters of the recent slots were below, on the accounts that are written.

    0 where the policy allows no priority fee, where nobody pays one, or where the cluster does not say.
    """
    if rpc.policy.priority_fee_max_lamports == 0:
        return 0
    written = {bytes(meta.pubkey) for one in instructions for meta in one.accounts if meta.is_writable}
    try:
        fees = sorted(await rpc.prioritization_fees(sorted(written)[:PRIORITY_FEE_ACCOUNTS_MAX]))
    except ChainUnreachable:
        return 0
    return fees[len(fees) * 3 // 4] if fees else 0


def raised(price: int, misses: int) -> int:
    """The price after so many transactions have expired."""
    if not misses:
        return price
    factor: int = PRICE_RAISE_FACTOR ** (misses - 1)
    return factor * max(PRICE_RAISE_FACTOR * price, PRICE_AFTER_MISS)


def out_of_units(error: Any) -> bool:
    """Whether Solana's error can mean that the compute limit was too low."""
    match error:
        case {"InstructionError": [_, "ComputationalBudgetExceeded" | "ProgramFailedToComplete"]}:
            return True
    return False


def priced(units: int, price: int, fee_max_lamports: int) -> list[Instruction]:
    """The budget for a transaction that took `units` in simulation, its fee within `fee_max_lamports`."""
    limit = min(COMPUTE_UNITS_MAX, units * COMPUTE_UNITS_MARGIN_PERCENT // 100 + BUDGET_UNITS)
    return set_budget(limit, min(price, fee_max_lamports * _MICRO // limit))


def without_budget(error: Any, count: int) -> Any:
    """Solana's error with the index of an instruction as if the first `count` had not been there."""
    match error:
        case {"InstructionError": [int(index), detail]}:
            return {"InstructionError": [index - count, detail]}
    return error
