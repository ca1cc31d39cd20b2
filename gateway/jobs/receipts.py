"""`GET /v1/answers/ID/receipt`: who wrote an answer, with which model, and for how much, for anybody to check.

Few are ever asked for. So the journal keeps no more of an answer than its worker's signed last message, which has none
of its words, and the receipt is made of that and the contract's job log when somebody wants it.
"""

from __future__ import annotations

import msgspec
import structlog
from starlette.requests import Request
from starlette.responses import Response

from ...protocol import stored
from ...protocol.errors import LocalError
from ...protocol.units import base58
from ...scheduler.buyer.receipts import answer_receipt
from ...scheduler.wire.party import Party
from ..auth.keys import Key
from ..dialects.reply import written
from ..limits import RECEIPTS_MAX
from ..refusals import Refused
from ..routing.response_stream import CompletedResponse
from .looking import Counter

BY_ID = b"gateway/answer/"
BY_PLACE = b"gateway/answer-place/"
NEXT = b"gateway/answers"
log = structlog.get_logger()


class _Stub(msgspec.Struct, frozen=True, array_like=True):
    """What is kept of a receipt."""

    key: str  # the digest of who asked
    job: bytes
    at_ms: int
    signed: bytes


def keep_receipt(party: Party, key: Key, said: CompletedResponse) -> None:
    """In the place of the one that is RECEIPTS_MAX older. A full disk withholds no answer that is paid for."""
    journal = party.journal
    name = BY_ID + said.receipt.encode()
    place = journal.get(NEXT) or b"0"
    try:
        if old := journal.get(BY_PLACE + place):
            journal.note(old, b"")
        journal.note(BY_PLACE + place, name)
        journal.note(name, stored.encode(_Stub(key.digest, said.job, party.wire.clock.unix_ms(), said.signed)))
        journal.note(NEXT, b"%d" % ((int(place) + 1) % RECEIPTS_MAX))
    except LocalError as error:
        log.warning("receipt not kept", job=base58(said.job), cause=str(error))


async def show_answer_receipt(counter: Counter, request: Request) -> Response:
    """Get the receipt of a response, which anyone can check with `cyxnode receipt verify`."""
    name = request.path_params["name"]
    key = counter.key
    service = counter.session.service
    kept = service.party.journal.get(BY_ID + name.encode(errors="replace"))
    stub = stored.decode(kept, _Stub, "the journal's record of this answer") if kept else None
    if stub is None or not (key.sees_all or key.digest == stub.key):
        fix = f"use the x-cyxnode-receipt header of a finished response, one of the last {RECEIPTS_MAX}"
        raise Refused(404, f"there is no response {name[:64]}", field="receipt_id", fix=fix)
    try:
        told = counter.session.book.find(base58(stub.job))
    except LocalError:
        raise Refused(404, "its contract is no longer stored", field="receipt_id", fix="fetch it sooner") from None
    return written(answer_receipt(told, service.purchases.chain, stub.signed, stub.at_ms))
