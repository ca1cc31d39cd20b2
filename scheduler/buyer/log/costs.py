"""What the journal keeps about a job's money: one record for each contract, and one for each transaction fee.

Unlike the events of a job log, these records are overwritten. Any program of the wallet may update them at any time,
also after the job has ended. Keys: `cost/`, the job's number, then `c` and the contract's id or `t` and a signature.
`cost-pending/` lists the numbers of jobs about which the chain has more to say.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Literal

import msgspec

from ....protocol import stored
from ....protocol.contract.accounts import Contract
from ....protocol.errors import DamagedRecord
from ....protocol.ports.machine import Journal

COSTS = b"cost/"
PENDING = b"cost-pending/"
ENDPOINT = b"cost-endpoint"
CONTRACT = b"c"
TRANSACTION = b"t"
NUMBER_BYTES = 8

Status = Literal["offered", "unsold", "open", "ended", "unknown"]
"""`unknown`: the contract is no longer on the chain, and nothing shows how it ended."""


class Settlement(msgspec.Struct, frozen=True, kw_only=True):
    """What a finished contract cost its buyer. `cost` is `price + fees + bond`; release 156f1690 recorded only
    the sum, so `price` is None there."""

    ending: str
    cost: int
    price: int | None = None  # of the units that were paid
    fees: int = 0  # of jurors, as far as their share of the price did not cover them
    bond: int = 0  # lost with an objection, before release 0.4.0
    returned: int = 0
    lamports: int = 0  # for the worker's transactions


class FormerContractRecord(msgspec.Struct, frozen=True):
    """What is still read of a contract that a release before 0.4.0 has stored."""

    worker: bytes


class ContractRecord(msgspec.Struct, frozen=True, kw_only=True):
    """One contract of a job, from the moment before it is announced."""

    job: bytes
    status: Status
    requester: bytes = b""
    number: int = 0  # in the buyer's purse; 0 where an earlier release did not record it
    price: int = 0  # of the work; its limit, until the contract has been seen
    fee: int = 0
    offered_ms: int = 0
    contract: Contract | None = None  # as it stood last
    seen: FormerContractRecord | None = None
    stays: bool = False  # its account stays on the chain until we release it, as from release 0.4.0 on
    conversation: bool = False
    signed_units: int | None = None  # of a conversation that was closed
    gone_ms: int = 0  # when it was first missed on the chain, if its ending is unknown
    settlement: Settlement | None = None

    @property
    def worker(self) -> bytes:
        """Empty if it was never seen."""
        known = self.contract or self.seen
        return b"" if known is None else known.worker


class TransactionFee(msgspec.Struct, frozen=True):
    """What the buyer paid for one of its transactions; None until that is known. Negative for a fee that came back."""

    lamports: int | None = None


@dataclass(slots=True)
class CostRecords:
    """All records of one job. `damaged` counts those that cannot be read."""

    contracts: dict[bytes, ContractRecord] = field(default_factory=dict)
    fees: dict[str, int | None] = field(default_factory=dict)
    damaged: int = 0


def read_costs(journal: Journal, number: int) -> CostRecords:
    found = CostRecords()
    prefix = _prefix(number)
    for key, value in journal.items(prefix):
        kind = key[len(prefix) : len(prefix) + 1]
        name = key[len(prefix) + 1 :]
        try:
            if kind == CONTRACT:
                found.contracts[name] = stored.decode(value, ContractRecord, "the cost of a contract")
            else:
                found.fees[name.decode(errors="replace")] = stored.decode(value, TransactionFee, "a fee").lamports
        except DamagedRecord:
            found.damaged += 1
    return found


def write_contract(journal: Journal, number: int, record: ContractRecord) -> None:
    if record.status not in ("ended", "unsold"):
        set_pending(journal, number, pending=True)
    journal.note(_prefix(number) + CONTRACT + record.job, stored.encode(record))


def write_fee(journal: Journal, number: int, signature: str, lamports: int | None) -> None:
    if lamports is None:
        set_pending(journal, number, pending=True)
    journal.note(_prefix(number) + TRANSACTION + signature.encode(), stored.encode(TransactionFee(lamports)))


def set_pending(journal: Journal, number: int, *, pending: bool) -> None:
    key = PENDING + number.to_bytes(NUMBER_BYTES, "big")
    if bool(journal.get(key)) != pending:
        journal.note(key, b"1" if pending else b"")


def pending_numbers(journal: Journal) -> list[int]:
    return [int.from_bytes(key.removeprefix(PENDING), "big") for key, _ in journal.items(PENDING)]


def note_endpoint(journal: Journal, rpc: str) -> None:
    """Where commands that are given no endpoint read the identity's contracts."""
    journal.note(ENDPOINT, rpc.encode())


def last_endpoint(journal: Journal) -> str:
    return (journal.get(ENDPOINT) or b"").decode(errors="replace")


def forget_costs(journal: Journal, number: int) -> None:
    for key, _ in list(journal.items(_prefix(number))):
        journal.note(key, b"")
    set_pending(journal, number, pending=False)


def _prefix(number: int) -> bytes:
    return COSTS + number.to_bytes(NUMBER_BYTES, "big")
