"""How a wallet looks: its balance, its node, its history; as text for people and as JSON for programs."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import asdict
from typing import TYPE_CHECKING, Any

from ...client.json_keys import with_standard_keys
from ...common.text import plain, utc_text
from ...protocol.contract.accounts import Contract, Purse, Wallet
from ...protocol.units import base58, format_cyx, format_sol

if TYPE_CHECKING:
    from ...ledger.wallet.history import HistoryEntry
    from ...scheduler.buyer.log.account import Money


def purse_json(purse: Purse | None) -> dict[str, Any] | None:
    """A purse; None where there is none."""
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


def locked_in(bought: Sequence[Contract]) -> int:
    """Of a buyer's money."""
    return sum(one.terms.price - one.spent for one in bought if not one.closed)


def balance_json(
    address: bytes, wallet: Wallet, purse: Purse | None, bought: Sequence[Contract] = (), jobs: Money | None = None
) -> dict[str, Any]:
    """What a key owns. `bought` are its open contracts as a buyer, `jobs` the sum over the jobs in its journal."""
    fields = {
        "address": base58(address),
        "micro_cyx": wallet.micro_cyx,
        "lamports": wallet.lamports,
        "purse": purse_json(purse),
        "locked_micro_cyx": locked_in(bought),
        "open_contracts": [
            {
                "job_id": base58(one.job),
                "state": "working" if one.claim is None else "claimed",
                "locked_micro_cyx": locked_in([one]),
            }
            for one in bought
        ],
        "jobs": None if jobs is None else {name: value for name, value in asdict(jobs).items() if name != "contracts"},
    }
    return with_standard_keys(fields)


def balance_lines(
    address: bytes, wallet: Wallet, purse: Purse | None, bought: Sequence[Contract] = (), jobs: Money | None = None
) -> list[str]:
    """The same for people."""
    rows = [
        ("address", base58(address)),
        ("wallet", f"{format_cyx(wallet.micro_cyx)} CYX, {format_sol(wallet.lamports)} SOL"),
    ]
    if purse is None:
        rows.append(("escrow", "none yet: the first job or node creates it"))
    else:
        rows += [
            ("escrow", f"{format_cyx(purse.balance)} CYX, {format_sol(purse.lamports)} SOL"),
            ("locked", f"{format_cyx(locked_in(bought))} CYX, in {len(bought)} open contracts as a buyer"),
            ("stake", f"{format_cyx(purse.stake)} CYX, {format_cyx(max(0, purse.free_stake))} of it free"),
            ("at risk", f"{format_cyx(purse.at_risk)} CYX of the stake, as deposits of open claims"),
        ]
        if registered := purse.stake - purse.at_risk - purse.free_stake:
            rows.append(("registered", f"{format_cyx(registered)} CYX of the stake, for juror registrations"))
        done = format_cyx(purse.done)
        failed = format_cyx(purse.failed)
        rows.append(
            ("record", f"claims for {done} CYX were paid (the worker gets 90 %), claims for {failed} CYX failed")
        )
    if jobs is not None and jobs.contracts:
        rows.append(("jobs cost", jobs.cost_text + (f", and {jobs.sol_text}" if jobs.lamports else "")))
    return [f"{name:12} {value}" for name, value in rows]


def entry_json(entry: HistoryEntry, jobs: Mapping[bytes, Money]) -> dict[str, Any]:
    """One transaction. `jobs` has the account of the whole job, by the id of each contract that the journal knows."""
    whole = next((jobs[one.finished] for one in entry.moved if one.finished in jobs), None)
    fields = {
        "signature": entry.signature,
        "slot": entry.slot,
        "unix_s": entry.unix_s,
        "what": list(entry.what),
        "micro_cyx": entry.micro_cyx,
        "lamports": entry.lamports,
        "fee_lamports": entry.fee,
        "error": entry.error,
        **{f"{name}_micro_cyx": _moved(entry, name) for name in ("purse", "stake", "locked", "cost", "earned")},
        "job": None if whole is None else asdict(whole),
    }
    return with_standard_keys(fields)


def entry_lines(entry: HistoryEntry, jobs: Mapping[bytes, Money]) -> list[str]:
    """The same for people: when and how much, what, and the name of the transaction."""
    when = utc_text(entry.unix_s) if entry.unix_s is not None else f"slot {entry.slot}"
    amounts = [f"{'+' if amount > 0 else ''}{text} {unit}" for amount, text, unit in _amounts(entry) if amount]
    fee = [f"(fee {format_sol(entry.fee)})"] if entry.fee else []
    what = [f"  {'tried: ' if entry.error else ''}{plain(line)}" for line in entry.what]
    what += [f"  {one.text}" for one in entry.moved if one.text]
    wholes = (jobs[one.finished] for one in entry.moved if one.finished in jobs)
    what += [
        f"  the whole job, of {len(one.contracts)} contracts, has cost {one}" for one in wholes if one.contracts[1:]
    ]
    failed = [f"  failed: {plain(entry.error)}"] if entry.error else []
    return ["  ".join([when, *amounts, *fee]), *what, *failed, f"  {entry.signature}"]


def _amounts(entry: HistoryEntry) -> list[tuple[int, str, str]]:
    purse = _moved(entry, "purse") or 0
    stake = _moved(entry, "stake") or 0
    return [
        (entry.micro_cyx, format_cyx(entry.micro_cyx), "CYX"),
        (entry.lamports, format_sol(entry.lamports), "SOL"),
        (purse, format_cyx(purse), "CYX in escrow"),
        (stake, format_cyx(stake), "CYX of stake"),
    ]


def _moved(entry: HistoryEntry, name: str) -> int | None:
    return sum(getattr(one, name) for one in entry.moved) if all(one.known for one in entry.moved) else None
