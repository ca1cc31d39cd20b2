"""Checks that the amounts shown to users match the chain and stay within the users' spending limits.

The expected amounts come from the escrow balances that the auditor observed, so they do not depend on the reporting
code under test.
"""

from __future__ import annotations

from collections.abc import Iterable

from ..ledger.client.ledger import LedgerClient
from ..ledger.client.past_transaction import read_transaction
from ..ledger.contracts.layout import LOCAL_PROGRAM_ID
from ..ledger.server.direct import DirectRpc
from ..ledger.wallet.movements import ContractHistory, movements
from ..protocol.contract.accounts import Contract
from ..protocol.units import JobId, base58
from ..scheduler.buyer.bookkeeper import Bookkeeper
from ..scheduler.buyer.log.account import Money
from ..scheduler.buyer.log.job_log import JobLog, numbers_kept, read_job_log
from .invariants import LIMITS_HOLD, REPORTS_ARE_TRUE, Auditor
from .world.market_job import MarketJob
from .world.world import Peer


async def check_accounts(auditor: Auditor, jobs: Iterable[MarketJob]) -> None:
    """Check the job costs and wallet histories of all honest peers, unless a contract is still open."""
    if auditor.open_contracts:
        return
    for peer in auditor.world.requesters:
        if not peer.cheat:
            await _check_buyer(auditor, peer, [job for job in jobs if job.requester == peer.name])
    await _check_histories(auditor)


async def _check_buyer(auditor: Auditor, peer: Peer, jobs: list[MarketJob]) -> None:
    """Compare a buyer's actual costs with those that `job list` shows and those that `submit` returned."""
    ledger = LedgerClient(DirectRpc(auditor.world.cluster), peer.key, LOCAL_PROGRAM_ID)
    bookkeeper = Bookkeeper(ledger, peer.journal, peer.clock)
    listed_contracts = set[JobId]()
    for number in numbers_kept(peer.journal):
        await bookkeeper.update(number)
        if (job_log := read_job_log(peer.journal, number)) is None:
            continue
        contracts = {JobId(offer.job) for offer in job_log.jobs} & auditor.contracts.keys()
        listed_contracts |= contracts
        cost = -sum(auditor.moved[job][peer.node_id] for job in contracts)
        money = job_log.account.money
        is_pruned = any(auditor.world.cluster.transaction(auditor.transactions[job][0]) is None for job in contracts)
        if money.locked_micro_cyx or not (_is_consistent(money, cost) if is_pruned else money.cost_micro_cyx == cost):
            auditor.record_violation(
                REPORTS_ARE_TRUE, f"job {job_log.name[:8]} cost {cost} micro-CYX, but is listed with {money}"
            )
        job = next((job for job in jobs if contracts & {*job.contracts}), None)
        if job is not None and job.result is not None and not _is_consistent(job.result.money, cost):
            reported = job.result.money
            auditor.record_violation(
                REPORTS_ARE_TRUE, f"job {job.number} cost {cost} micro-CYX, but its result reported {reported}"
            )
        _check_limits(auditor, job_log, job, sum(_work_paid(auditor.contracts[key]) for key in contracts), cost)
    for job_id, contract in auditor.contracts.items():
        if contract.requester == peer.node_id and job_id not in listed_contracts:
            auditor.record_violation(
                REPORTS_ARE_TRUE, f"contract {base58(job_id)[:8]} of {peer.name} is in no job's account"
            )


def _work_paid(contract: Contract) -> int:
    """Return what a contract cost its buyer, excluding the jurors' fees."""
    return contract.terms.work_price * contract.paid_units // contract.terms.units


def _is_consistent(money: Money, cost: int) -> bool:
    """Return whether a cost report is consistent with the job's actual `cost`.

    While funds are locked or a contract's outcome is unknown, the report only gives a lower and an upper bound.
    """
    if money.cost_micro_cyx is not None and not money.locked_micro_cyx:
        return money.cost_micro_cyx == cost
    return money.at_most_micro_cyx is not None and money.at_least_micro_cyx <= cost <= money.at_most_micro_cyx


def _check_limits(auditor: Auditor, job_log: JobLog, job: MarketJob | None, prices: int, cost: int) -> None:
    """Check a job against its `max_cost` and its budget, which is the logged default if the user set none."""
    budget, max_cost = (job.limits.budget, job.limits.max_cost) if job is not None else (0, 0)
    if prices > (budget := budget or job_log.limits.budget):
        auditor.record_violation(
            LIMITS_HOLD, f"job {job_log.name[:8]} paid prices of {prices} micro-CYX, with a budget of {budget}"
        )
    if 0 < max_cost < cost:
        auditor.record_violation(
            LIMITS_HOLD, f"job {job_log.name[:8]} cost {cost} micro-CYX, with a max_cost of {max_cost}"
        )


async def _check_histories(auditor: Auditor) -> None:
    """Check what `wallet history` shows each honest peer, for contracts whose transactions are still on the chain."""
    world = auditor.world
    config = auditor.config
    honest = {peer.node_id: peer.name for peer in (*world.peers, *world.requesters) if not peer.cheat}
    for job, gains in auditor.moved.items():
        history = ContractHistory(DirectRpc(world.cluster), LOCAL_PROGRAM_ID)
        transactions = [await read_transaction(history.cached, signature) for signature in auditor.transactions[job]]
        if None in transactions:
            continue
        for owner in sorted(gains.keys() & honest.keys()):
            entries = [
                entry
                for transaction in filter(None, transactions)
                for entry in await movements(history, transaction, owner, config)
            ]
            reported = (
                sum(entry.earned - entry.cost for entry in entries) if all(entry.known for entry in entries) else None
            )
            if reported != gains[owner] or sum(entry.purse + entry.stake for entry in entries) != gains[owner]:
                text = f"contract {base58(job)[:8]} brought {honest[owner]} {gains[owner]} micro-CYX"
                auditor.record_violation(REPORTS_ARE_TRUE, f"{text}, and its history shows {reported}")
