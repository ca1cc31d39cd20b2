"""The invariants about reported money: what users are shown equals what the chain did, and stays within their limits.

The chain's side comes from the purses that the auditor watched, not from any arithmetic of the views.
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
from .world.buyers import MarketJob
from .world.world import Peer


async def check_accounts(auditor: Auditor, jobs: Iterable[MarketJob]) -> None:
    """When all contracts have ended."""
    if auditor.open_contracts:
        return
    for peer in auditor.world.requesters:
        if not peer.cheat:
            await _check_buyer(auditor, peer, [job for job in jobs if job.requester == peer.name])
    await _check_histories(auditor)


async def _check_buyer(auditor: Auditor, peer: Peer, jobs: list[MarketJob]) -> None:
    """What `job list` shows after a look at the chain, and what `submit` said at the end of each job."""
    ledger = LedgerClient(DirectRpc(auditor.world.cluster), peer.key, LOCAL_PROGRAM_ID)
    books = Bookkeeper(ledger, peer.journal, peer.clock)
    listed = set[JobId]()
    for number in numbers_kept(peer.journal):
        await books.update(number)
        if (told := read_job_log(peer.journal, number)) is None:
            continue
        contracts = {JobId(named.job) for named in told.jobs} & auditor.contracts.keys()
        listed |= contracts
        cost = -sum(auditor.moved[job][peer.node_id] for job in contracts)
        money = told.account.money
        forgotten = any(auditor.world.cluster.transaction(auditor.transactions[job][0]) is None for job in contracts)
        if money.locked_micro_cyx or not (_allows(money, cost) if forgotten else money.cost_micro_cyx == cost):
            auditor.broken(REPORTS_ARE_TRUE, f"job {told.name[:8]} cost {cost} micro-CYX, but is listed with {money}")
        job = next((job for job in jobs if contracts & {*job.contracts}), None)
        if job is not None and job.result is not None and not _allows(job.result.money, cost):
            said = job.result.money
            auditor.broken(REPORTS_ARE_TRUE, f"job {job.number} cost {cost} micro-CYX, but its result reported {said}")
        _check_limits(auditor, told, job, sum(_work_paid(auditor.contracts[one]) for one in contracts), cost)
    for job_id, contract in auditor.contracts.items():
        if contract.requester == peer.node_id and job_id not in listed:
            auditor.broken(REPORTS_ARE_TRUE, f"contract {base58(job_id)[:8]} of {peer.name} is in no job's account")


def _work_paid(contract: Contract) -> int:
    """What it cost without the jurors' fees."""
    return contract.terms.work_price * contract.paid_units // contract.terms.units


def _allows(money: Money, cost: int) -> bool:
    """Whether a report is true of a job that came to `cost`. While it says that money is locked or that an ending is
    unknown, it only gives bounds."""
    if money.cost_micro_cyx is not None and not money.locked_micro_cyx:
        return money.cost_micro_cyx == cost
    return money.at_most_micro_cyx is not None and money.at_least_micro_cyx <= cost <= money.at_most_micro_cyx


def _check_limits(auditor: Auditor, told: JobLog, job: MarketJob | None, prices: int, cost: int) -> None:
    """By what the user asked for; where that was no budget, by the default that the job was listed with."""
    budget, max_cost = (job.limits.budget, job.limits.max_cost) if job is not None else (0, 0)
    if prices > (budget := budget or told.limits.budget):
        auditor.broken(LIMITS_HOLD, f"job {told.name[:8]} paid prices of {prices} micro-CYX, with a budget of {budget}")
    if 0 < max_cost < cost:
        auditor.broken(LIMITS_HOLD, f"job {told.name[:8]} cost {cost} micro-CYX, with a max_cost of {max_cost}")


async def _check_histories(auditor: Auditor) -> None:
    """What `wallet history` shows each honest buyer, worker and juror, as far as the chain still has transactions."""
    world = auditor.world
    config = auditor.config
    honest = {peer.node_id: peer.name for peer in (*world.peers, *world.requesters) if not peer.cheat}
    for job, moved in auditor.moved.items():
        history = ContractHistory(DirectRpc(world.cluster), LOCAL_PROGRAM_ID)
        found = [await read_transaction(history.cached, signature) for signature in auditor.transactions[job]]
        if None in found:
            continue
        for owner in sorted(moved.keys() & honest.keys()):
            shown = [one for past in filter(None, found) for one in await movements(history, past, owner, config)]
            said = sum(one.earned - one.cost for one in shown) if all(one.known for one in shown) else None
            if said != moved[owner] or sum(one.purse + one.stake for one in shown) != moved[owner]:
                text = f"contract {base58(job)[:8]} brought {honest[owner]} {moved[owner]} micro-CYX"
                auditor.broken(REPORTS_ARE_TRUE, f"{text}, and its history shows {said}")
