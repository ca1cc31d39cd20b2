"""The journal's records of a job's costs: one for each contract, and one for each transaction fee.

Unlike job log events, these records are overwritten. Any process that shares the wallet may update them, even after the
job has ended.

A key is `cost/` and the job's number, followed by `c` and a contract id or by `t` and a transaction signature.
`cost-pending/` lists the jobs whose costs are not final yet.

Costs never come from the wallet's balance, which several programs share. A contract whose outcome is unknown counts
against spending limits in full.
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
"""The state of a contract. `unknown` means that it has left the chain and its outcome cannot be determined."""


class Settlement(msgspec.Struct, frozen=True, kw_only=True):
    """The cost of a finished contract, where `cost` is `price + fees + bond`.

    Release 156f1690 recorded only the sum, so `price` is None in its records.
    """

    ending: str
    cost: int
    price: int | None = None  # The bid's price of the paid units.
    fees: int = 0  # What was added to that price for jurors' fees. `JurorFees` has what they got.
    bond: int = 0  # A bond lost with an objection, before release 0.4.0.
    returned: int = 0
    lamports: int = 0  # Paid for the worker's transactions, up to release 0.4.0.


class JurorFees(msgspec.Struct, frozen=True):
    """The `amount` that jurors got for a contract's first `units`, which took its first `claims` claims."""

    amount: int = 0
    units: int = 0
    claims: int = 0


class FormerContractRecord(msgspec.Struct, frozen=True):
    """The one field that is still read from a contract stored before release 0.4.0."""

    worker: bytes


class ContractRecord(msgspec.Struct, frozen=True, kw_only=True):
    """The cost record of one contract, created just before the contract is announced."""

    job: bytes
    status: Status
    requester: bytes = b""
    number: int = 0  # The buyer's contract number, or 0 if an older release did not record it.
    price: int = 0  # The price of the work, or its limit until the contract has been read.
    fee: int = 0
    offered_ms: int = 0
    contract: Contract | None = None  # The last state read from the chain.
    seen: FormerContractRecord | None = None  # Takes the place of `contract` before release 0.4.0.
    stays: bool = False  # Whether the account stays on the chain until we release it (since 0.4.0).
    conversation: bool = False
    signed_units: int | None = None  # The signed total of a closed conversation.
    gone_ms: int = 0  # When a contract with an unknown outcome was first found missing.
    settlement: Settlement | None = None
    juror_fees: JurorFees | None = None  # None for a contract from before release 0.5.0.
    has_minimum_claim: bool = False  # Known once its claims are fetched: see `evidence.bill.has_minimum_claim`.

    @property
    def worker(self) -> bytes:
        """The worker's key, or empty bytes if the contract was never read."""
        contract = self.contract or self.seen
        return b"" if contract is None else contract.worker


class TransactionFee(msgspec.Struct, frozen=True):
    """The fee of one of the buyer's transactions. It is None until known, and negative for a refund."""

    lamports: int | None = None


@dataclass(slots=True)
class CostRecords:
    """All records of one job. `damaged` counts those that cannot be read."""

    contracts: dict[bytes, ContractRecord] = field(default_factory=dict)
    fees: dict[str, int | None] = field(default_factory=dict)
    damaged: int = 0


def read_costs(journal: Journal, number: int) -> CostRecords:
    costs = CostRecords()
    prefix = _prefix(number)
    for key, value in journal.items(prefix):
        kind = key[len(prefix) : len(prefix) + 1]
        name = key[len(prefix) + 1 :]
        try:
            if kind == CONTRACT:
                costs.contracts[name] = stored.decode(value, ContractRecord, "the cost of a contract")
            else:
                costs.fees[name.decode(errors="replace")] = stored.decode(value, TransactionFee, "a fee").lamports
        except DamagedRecord:
            costs.damaged += 1
    return costs


def write_contract(journal: Journal, number: int, record: ContractRecord) -> None:
    if record.status not in ("ended", "unsold"):
        set_pending(journal, number, pending=True)
    journal.note(_prefix(number) + CONTRACT + record.job, stored.encode(record))


def write_claims(journal: Journal, number: int, job: bytes, fees: JurorFees, *, has_minimum_claim: bool) -> None:
    """Record what a contract's claims show, which includes payments made while the buyer was away."""
    record = read_costs(journal, number).contracts.get(job)
    if record is not None and record.juror_fees is not None:
        record = msgspec.structs.replace(record, juror_fees=fees, has_minimum_claim=has_minimum_claim)
        write_contract(journal, number, record)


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
    """Store the RPC endpoint that later commands use for this identity if they are given none."""
    journal.note(ENDPOINT, rpc.encode())


def last_endpoint(journal: Journal) -> str:
    return (journal.get(ENDPOINT) or b"").decode(errors="replace")


def forget_costs(journal: Journal, number: int) -> None:
    for key, _ in list(journal.items(_prefix(number))):
        journal.note(key, b"")
    set_pending(journal, number, pending=False)


def _prefix(number: int) -> bytes:
    return COSTS + number.to_bytes(NUMBER_BYTES, "big")
