"""Remembers the jobs that the node's owner has evicted, so that their buyers cannot bring them straight back."""

from __future__ import annotations

from contextlib import suppress

from msgspec import UNSET
from msgspec.structs import replace

from ....protocol.errors import LocalError
from ....protocol.limits.deal import EVICTED_S
from ....protocol.messages.trade import Reason
from ....protocol.order import PredictOrder, TrainOrder, decode_order, encode_order, order_hash
from ...wire.party import Party
from ..bidding.quoting import Unfit

PREFIX = b"evicted/"
EVICTED = "the worker's owner evicted the job"


def remember_eviction(party: Party, buyer: bytes, order: bytes) -> None:
    """Decline an encoded order and its continuations for EVICTED_S, and forget the evictions that are older."""
    now_ms = party.wire.clock.unix_ms()
    with suppress(LocalError):  # A full disk must not keep the job running.
        for key, value in list(party.journal.items(PREFIX)):
            if int.from_bytes(value, "big") <= now_ms:
                party.journal.note(key, b"")
        party.journal.put(_key(buyer, order), (now_ms + 1_000 * EVICTED_S).to_bytes(8, "big"))


def check_not_evicted(party: Party, buyer: bytes, order: bytes) -> None:
    """Raise Unfit if an encoded order belongs to a job that was evicted recently."""
    until_ms = int.from_bytes(party.journal.get(_key(buyer, order)) or b"", "big")
    if (remaining_ms := until_ms - party.wire.clock.unix_ms()) > 0:
        hours = -(-remaining_ms // 3_600_000)
        raise Unfit(Reason.DRAINING, f"its owner has evicted this job, so it declines the job for another {hours} h")


def _key(buyer: bytes, encoded_order: bytes) -> bytes:
    """Return a key that all contracts of one job share. Their orders differ only in where they start."""
    order = decode_order(encoded_order)
    if isinstance(order, TrainOrder):
        order = replace(order, first_step=0, first_state=order.program, reference_entries=UNSET)
    elif isinstance(order, PredictOrder):
        order = replace(order, first_batch=0, first_outputs=None)
    return PREFIX + buyer + order_hash(encode_order(order))
