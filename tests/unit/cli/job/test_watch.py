"""What `cyxnode job watch` sees of a contract: each change once, and its end."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import cast

import pytest

from cyxnode.cli.job.watch import contract_json, contract_text, follow_contract
from cyxnode.protocol.contract.accounts import Contract, OpenClaim
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.ports.ledger import Ledger
from cyxnode.protocol.units import JobId, base58
from support.market.chronicles import CONTRACT, JOB, WORKER

CLAIM = OpenClaim(number=2, units=16, digest=bytes(32), slot=9_100, roll_length=7)
CLAIMED = replace(CONTRACT, paid_units=32, spent=600_000, claims=2, claim=CLAIM)
CLOSED = replace(CLAIMED, claim=None, closed=True)


@dataclass
class ScriptedLedger:
    """A ledger that returns the next of `contracts` at each poll."""

    contracts: Iterator[Contract | None]

    async def contract(self, job: JobId) -> Contract | None:
        return next(self.contracts)


async def watched_changes(*contracts: Contract | None) -> list[Contract | None]:
    ledger = cast(Ledger, ScriptedLedger(iter(contracts)))
    return [one async for one in follow_contract(ledger, JOB)]


async def test_each_change_is_reported_once_until_the_contract_has_ended(autojump_clock: object) -> None:
    assert await watched_changes(CONTRACT, CONTRACT, CLAIMED, CLAIMED, None) == [CONTRACT, CLAIMED, None]
    assert await watched_changes(CLAIMED, CLOSED) == [CLAIMED, CLOSED]


async def test_an_unknown_job_is_refused(autojump_clock: object) -> None:
    with pytest.raises(LocalError) as refused:
        await watched_changes(None)
    assert refused.value.field == "job_id" and refused.value.fix


def test_a_contract_is_rendered_as_text_and_as_json() -> None:
    text = contract_text(replace(CLAIMED, notice_slot=9_200))
    assert text.startswith("claimed  32 of 64 units paid, 0.600000 of 1.200000 CYX  an instalment of 16 awaits")
    assert "has given notice" in text
    assert [(one["state"], one["units"]) for one in map(contract_json, (CLAIMED, CLOSED))] == [
        ("claimed", 48),
        ("ended", 32),
    ]
    fields = contract_json(CONTRACT)
    assert (fields["state"], fields["worker"], fields["units_total"]) == ("working", base58(WORKER), 64)
    assert contract_text(None) and contract_json(None) == {"state": "ended"}
