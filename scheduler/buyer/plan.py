"""What a job needs on disk to go on in another process: what is left to buy, and the evidence of its finished stages.

Keys: `plan/` and the job log's number for the plan; the same and a stage's first unit for that stage.
"""

from __future__ import annotations

from dataclasses import dataclass, fields
from typing import Any, get_type_hints

import msgspec

from ...protocol import stored
from ...protocol.errors import DamagedRecord
from ...protocol.order import decode_order, encode_order
from ...protocol.ports.machine import Journal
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


@dataclass(frozen=True, slots=True)
class JobPlan:
    """`quote` is for what is not done yet; read from disk it has no blobs, which are in the store. `after` is the last
    contract whose outcome it includes."""

    quote: Quote
    after: bytes = b""
    inconclusive: tuple[str, ...] = ()  # what the buyer was told of each such verdict
    cause: str = ""  # why the last worker left

    @property
    def request(self) -> JobRequest:
        return self.quote.request


def write_plan(journal: Journal, number: int, plan: JobPlan) -> None:
    values = plan.quote.request.flat() | {name: getattr(plan.quote, name) for name in _PRICES}
    settings = {name: msgspec.Raw(msgspec.msgpack.encode(value)) for name, value in values.items()}
    record = _PlanRecord(encode_order(plan.quote.request.order), settings, plan.after, plan.inconclusive, plan.cause)
    journal.put(_key(number), stored.encode(record))


def read_plan(journal: Journal, number: int) -> JobPlan | None:
    """None for a job that has ended, or that an earlier release placed. Raises DamagedRecord."""
    if not (value := journal.get(_key(number))):
        return None
    what = "the journal's record of a job's remaining work"
    types = dict[str, Any]()
    for kind in (Quote, JobRequest, OrderSize, JobTerms):
        types |= get_type_hints(kind, include_extras=True)
    record = stored.decode(value, _PlanRecord, what)
    settings = {
        name: stored.decode(bytes(raw), types[name], what) for name, raw in record.settings.items() if name in types
    }
    settings.setdefault("price_limit", settings.get("budget", 0))  # release 0.3.0 stored it under that name
    prices = {name: settings.pop(name) for name in _PRICES if name in settings}
    try:
        quote = Quote(JobRequest.of_flat(decode_order(record.order), {}, **settings), **prices)
    except TypeError as error:
        raise DamagedRecord(what, error) from None
    return JobPlan(quote, record.after, record.inconclusive, record.cause)


def end_plan(journal: Journal, number: int) -> None:
    """Nothing more is bought. The stages stay, so that the receipt can be written again."""
    journal.note(_key(number), b"")


def forget_plan(journal: Journal, number: int) -> None:
    """With its stages."""
    for key, _ in list(journal.items(_key(number))):
        journal.note(key, b"")


def write_stage(journal: Journal, number: int, first_unit: int, entry: dict[str, Any]) -> None:
    """`entry` is the stage as a receipt has it."""
    journal.put(_key(number) + first_unit.to_bytes(NUMBER_BYTES, "big"), msgspec.msgpack.encode(entry))


def read_stages(journal: Journal, number: int, before_unit: int) -> list[dict[str, Any]]:
    """Those that begin before this unit, in their order. Raises DamagedRecord."""
    prefix = _key(number)
    return [
        stored.decode(value, dict[str, Any], "the journal's record of a job's stage")
        for key, value in journal.items(prefix)
        if key != prefix and int.from_bytes(key.removeprefix(prefix), "big") < before_unit
    ]


def _key(number: int) -> bytes:
    return PREFIX + number.to_bytes(NUMBER_BYTES, "big")
