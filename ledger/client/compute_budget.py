"""Chooses the compute unit limit and the priority fee of a transaction.

The limit comes from simulating the transaction. Leaders rank by fee per requested unit, so the default of 200,000 units
per instruction is a disadvantage even when nobody pays priority fees. The price follows recent fees on the same
accounts, rises after each expired attempt, and never exceeds the policy's maximum.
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
BUDGET_UNITS = 300  # the cost of the two compute budget instructions themselves
_SET_UNIT_LIMIT = 2
_SET_UNIT_PRICE = 3
_MICRO = 1_000_000


def set_budget(units: int, price: int) -> list[Instruction]:
    """Return the instructions that set a limit of `units` compute units, at `price` micro-lamports per unit."""
    limit = Instruction(COMPUTE_BUDGET_PROGRAM, struct.pack("<BI", _SET_UNIT_LIMIT, units), [])
    priority = Instruction(COMPUTE_BUDGET_PROGRAM, struct.pack("<BQ", _SET_UNIT_PRICE, price), [])
    return [limit, priority] if price else [limit]


def fee_of(instructions: Sequence[Instruction], signers: int) -> int:
    """Return a transaction's fee in lamports. Signatures that the precompile checks are charged too."""
    precompile_signatures = sum(
        instruction.data[0] for instruction in instructions if instruction.program_id == ED25519_PRECOMPILE
    )
    budget = {
        instruction.data[0]: int.from_bytes(instruction.data[1:], "little")
        for instruction in instructions
        if instruction.program_id == COMPUTE_BUDGET_PROGRAM
    }
    priority = -(-budget.get(_SET_UNIT_LIMIT, 0) * budget.get(_SET_UNIT_PRICE, 0) // _MICRO)
    return LAMPORTS_PER_SIGNATURE * (signers + precompile_signatures) + priority


async def market_price(rpc: Rpc, instructions: Sequence[Instruction]) -> int:
    """Return the 75th percentile of recent priority fees on the writable accounts, in micro-lamports per unit.

    It is 0 if the policy disables priority fees or the cluster reports none.
    """
    if rpc.policy.priority_fee_max_lamports == 0:
        return 0
    writable = {bytes(meta.pubkey) for instruction in instructions for meta in instruction.accounts if meta.is_writable}
    try:
        fees = sorted(await rpc.prioritization_fees(sorted(writable)[:PRIORITY_FEE_ACCOUNTS_MAX]))
    except ChainUnreachable:
        return 0
    return fees[len(fees) * 3 // 4] if fees else 0


def escalate_price(price: int, misses: int) -> int:
    """Return the unit price to offer after `misses` attempts have expired."""
    if not misses:
        return price
    factor: int = PRICE_RAISE_FACTOR ** (misses - 1)
    return factor * max(PRICE_RAISE_FACTOR * price, PRICE_AFTER_MISS)


def out_of_units(error: Any) -> bool:
    """Return whether Solana's error can mean that the compute limit was too low."""
    match error:
        case {"InstructionError": [_, "ComputationalBudgetExceeded" | "ProgramFailedToComplete"]}:
            return True
    return False


def budget_instructions(units: int, price: int, fee_max_lamports: int) -> list[Instruction]:
    """Return the budget instructions for a transaction that used `units` in simulation, with a capped priority fee."""
    limit = min(COMPUTE_UNITS_MAX, units * COMPUTE_UNITS_MARGIN_PERCENT // 100 + BUDGET_UNITS)
    return set_budget(limit, min(price, fee_max_lamports * _MICRO // limit))


def without_budget(error: Any, count: int) -> Any:
    """Shift the instruction index in a Solana error so that it ignores the `count` leading budget instructions."""
    match error:
        case {"InstructionError": [int(index), detail]}:
            return {"InstructionError": [index - count, detail]}
    return error
