"""Checks what a claim needs before its deposit is put at risk: a jury that can approve it, SOL, and free stake."""

from __future__ import annotations

from ....protocol.contract.accounts import Contract
from ....protocol.contract.draw import capable_jurors
from ....protocol.contract.instructions import Instruction, Stake
from ....protocol.contract.money import claim_price, deposit
from ....protocol.limits.deal import CLAIM_SIGNATURES, CLAIM_TRANSACTIONS
from ....protocol.units import NodeId, base58, format_cyx
from ...contract.stake import FreeStake
from ...contract.watcher import ContractWatcher
from ..bidding.jurors import IsLive, count_jurors


async def why_no_jury(chain: ContractWatcher, contract: Contract, is_live: IsLive) -> str:
    """Return why a claim made now would probably lack jurors, or an empty string."""
    job = contract.job
    terms = contract.terms
    registry = await chain.ask(chain.party.ledger.roll, terms.pool, job=job)
    slot = await chain.slot(job)
    if any(entry.since == slot for entry in registry.places):  # Only jurors from before a claim's slot are drawn.
        await chain.wait_for_slot(job, slot + 1)
    count = count_jurors(registry, slot, terms, is_live, contract.requester, contract.worker)
    return "" if count.can_approve(terms) else f"{count}, and a jury needs {terms.min_jury}"


async def registered_jurors(chain: ContractWatcher, contract: Contract) -> set[NodeId]:
    """Return the jurors that could be selected for a claim made now."""
    registry = await chain.ask(chain.party.ledger.roll, contract.terms.pool, job=contract.job)
    slot = await chain.slot(contract.job)
    return capable_jurors(registry, slot + 1, contract.terms.memory_mb, contract.requester, contract.worker)


async def funding(
    chain: ContractWatcher, contract: Contract, units: int, free_stake: FreeStake, fix: str
) -> tuple[list[Instruction], str]:
    """Return the instructions that must precede a claim, and the reason if the node cannot afford the claim.

    Earnings are staked to replace lost deposits. `fix` is the advice for a stake that is too small.
    """
    ledger = chain.party.ledger
    me = chain.party.me
    job = contract.job
    terms = contract.terms
    lamports = await chain.ask(ledger.lamports_needed, CLAIM_TRANSACTIONS, CLAIM_SIGNATURES, job=job)
    if (await chain.ask(ledger.wallet, me, job=job)).lamports < lamports:
        return [], f"the wallet has too little SOL for the transactions (fix: send SOL to {base58(me)})"
    purse = await chain.ask(ledger.purse, me, job=job)
    needed = deposit(terms, claim_price(terms, contract.paid_units, units), chain.config)
    shortfall = needed - (0 if purse is None else purse.free_stake)
    if purse is None or (needed and shortfall > purse.balance):
        if await chain.ask(free_stake, needed, job=job):
            return [], ""
        return [], f"the deposit needs {format_cyx(shortfall)} CYX more of free stake (fix: {fix})"
    return [Stake(shortfall)] if needed and shortfall > 0 else [], ""
