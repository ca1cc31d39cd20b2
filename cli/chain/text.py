"""Formats a wallet's balances and transaction history as text and as JSON."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict
from typing import TYPE_CHECKING, Any

from ...common.text import plain, utc_text
from ...protocol.contract.accounts import Contract, Purse, Wallet
from ...protocol.units import base58, format_cyx, format_sol

if TYPE_CHECKING:
    from ...ledger.wallet.history import HistoryEntry
    from ...scheduler.buyer.log.account import Money


def purse_json(purse: Purse | None) -> dict[str, Any] | None:
    """Return an escrow account as JSON, or None if the key has no such account."""
    if purse is None:
        return None
    return {
        "balance_micro_cyx": purse.balance,
        "stake_micro_cyx": purse.stake,
        "at_risk_micro_cyx": purse.at_risk,
        "free_stake_micro_cyx": purse.free_stake,
        "done_micro_cyx": purse.done,
        "failed_micro_cyx": purse.failed,
        "lamports": purse.lamports,
    }


def locked_in(contracts: Sequence[Contract]) -> int:
    """Return the micro-CYX that a buyer still has locked in these contracts."""
    return sum(contract.terms.price - contract.spent for contract in contracts if not contract.closed)


def balance_json(
    address: bytes, wallet: Wallet, purse: Purse | None, contracts: Sequence[Contract] = (), jobs: Money | None = None
) -> dict[str, Any]:
    """Return a key's balances as JSON.

    `contracts` holds its open contracts as a buyer, and `jobs` the total costs of the jobs in its journal.
    """
    return {
        "address": base58(address),
        "micro_cyx": wallet.micro_cyx,
        "lamports": wallet.lamports,
        "escrow": purse_json(purse),
        "locked_micro_cyx": locked_in(contracts),
        "open_contracts": [
            {
                "job_id": base58(contract.job),
                "state": "working" if contract.claim is None else "claimed",
                "locked_micro_cyx": locked_in([contract]),
            }
            for contract in contracts
        ],
        "jobs": None if jobs is None else {name: value for name, value in asdict(jobs).items() if name != "contracts"},
    }


def balance_lines(
    address: bytes, wallet: Wallet, purse: Purse | None, contracts: Sequence[Contract] = (), jobs: Money | None = None
) -> list[str]:
    """Return a key's balances as lines of text. The arguments are those of `balance_json`."""
    rows = [
        ("address", base58(address)),
        ("wallet", f"{format_cyx(wallet.micro_cyx)} CYX, {format_sol(wallet.lamports)} SOL"),
    ]
    if purse is None:
        rows.append(("escrow", "none yet: the first job or node creates it"))
    else:
        rows += _escrow_rows(purse, contracts)
    if jobs is not None and jobs.contracts:
        rows.append(("jobs cost", jobs.cost_text + (f", and {jobs.sol_text}" if jobs.lamports else "")))
    return [f"{name:12} {value}" for name, value in rows]


def _escrow_rows(purse: Purse, contracts: Sequence[Contract]) -> Iterator[tuple[str, str]]:
    """Yield what the Solana program holds for a key. Amounts that the key does not have get no row."""
    yield "escrow", f"{format_cyx(purse.balance)} CYX, {format_sol(purse.lamports)} SOL, free to spend or withdraw"
    if contracts:
        yield "locked", f"{format_cyx(locked_in(contracts))} CYX, for {_counted(len(contracts), 'open job')}"
    if purse.stake:
        parts = {
            "free": max(0, purse.free_stake),
            "locked for juror registrations": purse.stake - purse.at_risk - purse.free_stake,
            "at risk until jurors approve its work": purse.at_risk,
        }
        uses = ", ".join(f"{format_cyx(amount)} {use}" for use, amount in parts.items() if amount)
        yield "stake", f"{format_cyx(purse.stake)} CYX ({uses})"
    if purse.done or purse.failed:
        failed = f"{format_cyx(purse.failed)} CYX" if purse.failed else "none"
        yield "track record", f"work for {format_cyx(purse.done)} CYX was completed, and {failed} failed"


def _counted(count: int, noun: str) -> str:
    return f"{count:,} {noun}{'s' * (count != 1)}"


def entry_json(entry: HistoryEntry, jobs: Mapping[bytes, Money]) -> dict[str, Any]:
    """Return a transaction as JSON. `jobs` maps each contract id in the journal to the costs of its whole job."""
    job_cost = next((jobs[movement.finished] for movement in entry.moved if movement.finished in jobs), None)
    return {
        "signature": entry.signature,
        "slot": entry.slot,
        "unix_s": entry.unix_s,
        "what": list(entry.what),
        "micro_cyx": entry.micro_cyx,
        "lamports": entry.lamports,
        "fee_lamports": entry.fee,
        "error": entry.error,
        "escrow_micro_cyx": _sum_movements(entry, "purse"),
        **{f"{name}_micro_cyx": _sum_movements(entry, name) for name in ("stake", "locked", "cost", "earned")},
        "job": None if job_cost is None else asdict(job_cost),
    }


def history_lines(entries: Sequence[HistoryEntry], jobs: Mapping[bytes, Money]) -> list[str]:
    """Return the transactions that moved money or failed as lines of text, and one line for all others."""
    from ...ledger.wallet.words import CHECKED_IN

    lines = [line for entry in entries if not entry.is_routine for line in _entry_lines(entry, jobs)]
    if routine := [entry for entry in entries if entry.is_routine]:
        count = _counted(len(routine), "other transaction" if lines else "transaction")
        fees = format_sol(sum(entry.fee for entry in routine))
        check_ins = sum(CHECKED_IN in entry.what for entry in routine)
        share = f" ({_counted(check_ins, 'check-in')} as a juror)" if check_ins else ""
        lines.append(f"{count}{share} moved no CYX, and cost {fees} SOL in fees")
    return lines


def _entry_lines(entry: HistoryEntry, jobs: Mapping[bytes, Money]) -> list[str]:
    """Return a transaction as lines of text: its time and amounts, its effects, and its signature."""
    timestamp = utc_text(entry.unix_s) if entry.unix_s is not None else f"slot {entry.slot}"
    amounts = [f"{'+' if amount > 0 else ''}{text} {unit}" for amount, text, unit in _amounts(entry) if amount]
    fee = [f"(fee {format_sol(entry.fee)} SOL)"] if entry.fee else []
    details = [f"  {'tried: ' if entry.error else ''}{plain(line)}" for line in entry.what]
    details += [f"  {movement.text}" for movement in entry.moved if movement.text]
    job_costs = (jobs[movement.finished] for movement in entry.moved if movement.finished in jobs)
    details += [
        f"  the whole job, of {len(cost.contracts)} contracts, has cost {cost}"
        for cost in job_costs
        if cost.contracts[1:]
    ]
    failed = [f"  failed: {plain(entry.error)}"] if entry.error else []
    return ["  ".join([timestamp, *amounts, *fee]), *details, *failed, f"  {entry.signature}"]


def _amounts(entry: HistoryEntry) -> list[tuple[int, str, str]]:
    purse = _sum_movements(entry, "purse") or 0
    stake = _sum_movements(entry, "stake") or 0
    return [
        (entry.micro_cyx, format_cyx(entry.micro_cyx), "CYX"),
        (entry.lamports, format_sol(entry.lamports), "SOL"),
        (purse, format_cyx(purse), "CYX in escrow"),
        (stake, format_cyx(stake), "CYX of stake"),
    ]


def _sum_movements(entry: HistoryEntry, name: str) -> int | None:
    """Sum the field `name` over a transaction's movements of funds. Returns None if any movement is unknown."""
    return (
        sum(getattr(movement, name) for movement in entry.moved)
        if all(movement.known for movement in entry.moved)
        else None
    )
