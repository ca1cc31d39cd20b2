"""Stores what another process needs to resume a job: its remaining work, and the evidence of finished contracts.

The plan's key is `plan/` and the job log's number. A finished contract, which receipts call a stage, has the same key
followed by its first unit. A job that is sold as a conversation has no plan, and stores each response as a stage.
"""

from __future__ import annotations

from dataclasses import dataclass, fields, replace
from typing import Any, get_type_hints

import msgspec

from ...protocol import stored
from ...protocol.contract.accounts import Contract
from ...protocol.errors import DamagedRecord
from ...protocol.limits.job import JOB_FAILED_CLAIMS_MAX
from ...protocol.order import decode_order, encode_order
from ...protocol.ports.machine import Journal
from ...protocol.units import NodeId
from .log.blocker import Blocker
from .quote import Quote
from .request import JobRequest, OrderSize
from .terms import JobTerms

PREFIX = b"plan/"
NUMBER_BYTES = 8
_PRICES = [field.name for field in fields(Quote) if field.name != "request"]


class _PlanRecord(msgspec.Struct, frozen=True):
    order: bytes
    settings: dict[str, msgspec.Raw]  # `JobRequest.flat`, and the prices of its quote
    after: bytes = b""
    inconclusive: tuple[str, ...] = ()
    cause: str = ""
    failed_contracts: tuple[bytes, ...] = ()
    failures_excused: int = 0
    worker_home: tuple[NodeId, ...] = ()
    was_evicted: bool = False
    payment_blocker: Blocker | None = None


@dataclass(frozen=True, slots=True)
class JobPlan:
    """The remaining work of a job, with its sellers, jury and deadline.

    `quote` covers the unfinished units. When it is read from the journal it has no blobs, since those are in the store.
    `after` is the last contract whose outcome the plan reflects.
    """

    quote: Quote
    after: bytes = b""
    inconclusive: tuple[str, ...] = ()  # The message for each contract that jurors could not verify.
    cause: str = ""  # why the last worker left
    failed_contracts: tuple[bytes, ...] = ()  # The contracts that closed with an unpaid claim.
    failures_excused: int = 0  # How many of them there were when the buyer last said to go on.
    worker_home: tuple[NodeId, ...] = ()  # The keys of the latest worker's home, which may not list that worker.
    was_evicted: bool = False  # Whether the last worker's owner ended the contract.
    payment_blocker: Blocker | None = None  # What held up the current contract's computed work when last asked.

    @property
    def request(self) -> JobRequest:
        return self.quote.request

    @property
    def needs_consent(self) -> bool:
        """Whether so many claims have failed that only the buyer can allow another contract."""
        return len(self.failed_contracts) >= max(JOB_FAILED_CLAIMS_MAX, self.failures_excused + 1)

    def with_failed_claim(self, contract: Contract) -> JobPlan:
        """Return the plan with a contract's failed claim counted once, and its worker excluded."""
        if contract.job in self.failed_contracts:
            return self
        keys = self.worker_home if contract.worker in self.worker_home else (contract.worker,)
        plan = self.with_sellers(failed=self.request.terms.sellers.failed.union(keys), proven_first=True)
        return replace(plan, failed_contracts=(*self.failed_contracts, contract.job))

    def with_sellers(self, **changes: Any) -> JobPlan:
        return replace(self, quote=self.quote.with_terms(sellers=replace(self.request.terms.sellers, **changes)))


_HISTORY = [field.name for field in fields(JobPlan) if field.name != "quote"]


def write_plan(journal: Journal, number: int, plan: JobPlan) -> None:
    values = plan.quote.request.flat() | {name: getattr(plan.quote, name) for name in _PRICES}
    settings = {name: msgspec.Raw(msgspec.msgpack.encode(value)) for name, value in values.items()}
    record = _PlanRecord(encode_order(plan.request.order), settings, **{name: getattr(plan, name) for name in _HISTORY})
    journal.put(_key(number), stored.encode(record))


def read_plan(journal: Journal, number: int) -> JobPlan | None:
    """Return a job's plan, or None if the job has ended or predates plans. May raise DamagedRecord."""
    if not (value := journal.get(_key(number))):
        return None
    description = "the journal's record of a job's remaining work"
    types = dict[str, Any]()
    for kind in (Quote, JobRequest, OrderSize, JobTerms):
        types |= get_type_hints(kind, include_extras=True)
    record = stored.decode(value, _PlanRecord, description)
    if "is_script" in record.settings:  # the name of this term up to release 0.8.0
        record.settings["is_unattended"] = record.settings["is_script"]
    settings = {
        name: stored.decode(bytes(raw), types[name], description)
        for name, raw in record.settings.items()
        if name in types
    }
    settings.setdefault("price_limit", settings.get("budget", 0))  # release 0.3.0 stored it under that name
    prices = {name: settings.pop(name) for name in _PRICES if name in settings}
    try:
        quote = Quote(JobRequest.of_flat(decode_order(record.order), {}, **settings), **prices)
    except TypeError as error:
        raise DamagedRecord(description, error) from None
    return JobPlan(quote, **{name: getattr(record, name) for name in _HISTORY})


def end_plan(journal: Journal, number: int) -> None:
    """Delete an ended job's plan, but keep its stages so that the receipt can be rebuilt."""
    journal.note(_key(number), b"")


def write_stage(journal: Journal, number: int, first_unit: int, entry: dict[str, Any]) -> None:
    """Store the evidence of a finished contract. `entry` has the format of a receipt's stage."""
    journal.put(_key(number) + first_unit.to_bytes(NUMBER_BYTES, "big"), msgspec.msgpack.encode(entry))


def read_stages(journal: Journal, number: int, before_unit: int) -> list[dict[str, Any]]:
    """Return the stages that begin before `before_unit`, in order. May raise DamagedRecord."""
    prefix = _key(number)
    return [
        stored.decode(value, dict[str, Any], "the journal's record of a job's stage")
        for key, value in journal.items(prefix)
        if key != prefix and int.from_bytes(key.removeprefix(prefix), "big") < before_unit
    ]


def _key(number: int) -> bytes:
    return PREFIX + number.to_bytes(NUMBER_BYTES, "big")
