"""`GET /v1/answers/ID/receipt`: publicly verifiable proof of a response's worker, model and price.

Few receipts are ever requested. The journal therefore stores only the worker's signed final message, which contains
none of the text. The receipt is built on demand from that message and the contract's job log.
"""

from __future__ import annotations

import msgspec
import structlog
from starlette.requests import Request

from ...extensions.serving.router.response_stream import CompletedResponse
from ...protocol import stored
from ...protocol.errors import LocalError
from ...protocol.units import base58
from ...scheduler.buyer.receipts import Receipt, answer_receipt
from ...scheduler.wire.party import Party
from ..auth.keys import Key
from ..limits import RECEIPTS_MAX
from ..refusals import Refused
from ..routes.declaration import route
from .looking import VisibleJobs

BY_ID = b"gateway/answer/"
BY_POSITION = b"gateway/answer-place/"
NEXT_POSITION = b"gateway/answers"
log = structlog.get_logger()


class _Stub(msgspec.Struct, frozen=True, array_like=True):
    """The journal record from which a receipt is built."""

    key: str  # digest of the API key that made the request
    job: bytes
    at_ms: int
    signed: bytes


def keep_receipt(party: Party, key: Key, response: CompletedResponse) -> None:
    """Store a response's receipt record in a ring of RECEIPTS_MAX entries, replacing the oldest.

    A failed write is only logged, so that a full disk does not withhold a response that has been paid for.
    """
    journal = party.journal
    name = BY_ID + response.receipt.encode()
    position = journal.get(NEXT_POSITION) or b"0"
    try:
        if evicted_name := journal.get(BY_POSITION + position):
            journal.note(evicted_name, b"")
        journal.note(BY_POSITION + position, name)
        journal.note(name, stored.encode(_Stub(key.digest, response.job, party.wire.clock.unix_ms(), response.signed)))
        journal.note(NEXT_POSITION, b"%d" % ((int(position) + 1) % RECEIPTS_MAX))
    except LocalError as error:
        log.warning("receipt not kept", job=base58(response.job), cause=str(error))


@route("GET", "/v1/answers/{name}/receipt")
async def show_answer_receipt(visible_jobs: VisibleJobs, key: Key, request: Request) -> Receipt:
    """Get the receipt of a response, which anyone can check with `cyxnode receipt verify`."""
    name = request.path_params["name"]
    service = visible_jobs.session.service
    data = service.party.journal.get(BY_ID + name.encode(errors="replace"))
    stub = stored.decode(data, _Stub, "the journal's record of this answer") if data else None
    if stub is None or not (key.sees_all or key.digest == stub.key):
        fix = f"use the x-cyxnode-receipt header of a finished response, one of the last {RECEIPTS_MAX}"
        raise Refused(404, f"there is no response {name[:64]}", field="receipt_id", fix=fix)
    try:
        job_log = visible_jobs.session.job_index.find(base58(stub.job))
    except LocalError:
        raise Refused(
            404, "the response's contract is no longer stored", field="receipt_id", fix="fetch receipts sooner"
        ) from None
    return answer_receipt(job_log, service.purchases.chain, stub.signed, stub.at_ms)
