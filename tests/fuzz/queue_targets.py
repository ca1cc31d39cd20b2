"""The fuzz target for a provider's answer about its queue. See targets.py."""

from __future__ import annotations

from collections.abc import Iterator
from typing import get_args

from cyxnode.client.record.activity import entry_activity
from cyxnode.ledger.journal import MemoryJournal
from cyxnode.protocol.envelope import codec
from cyxnode.protocol.errors import RemoteError
from cyxnode.protocol.limits.shared import RESPONSE_MAX_BYTES
from cyxnode.protocol.messages.queue import QueueEntry, QueueList, QueueState
from cyxnode.scheduler.buyer.log.delays import delay_of, read_delay, write_delay
from cyxnode.scheduler.buyer.queues import expected_wait_ms
from fuzz.byte_targets import refused
from support.network.sample_messages import JOB, KEY, NOW_MS

LARGEST = 2**53 - 1


def sample_lists() -> Iterator[bytes]:
    """Yield a list for each state, with ordinary and with extreme times and sizes."""
    for state in get_args(QueueState):
        for sent_at_ms, number in ((NOW_MS, NOW_MS + 60_000), (0, LARGEST), (LARGEST, 0)):
            entry = QueueEntry(JOB, KEY.node_id, "ada", "train", state, 2, number, number, 5, 1, number, 1, reason="x")
            yield codec.encode(QueueList(sent_at_ms, (entry,), "a game", number))


def queue_list(data: bytes) -> None:
    """A list is refused, or a buyer can estimate its wait from it, and can show and store each entry."""
    listing = refused(lambda: codec.decode(data, QueueList, max_bytes=RESPONSE_MAX_BYTES), RemoteError)
    if listing is None:
        return
    assert codec.encode(listing) == data
    assert (expected_wait_ms(listing, "ada", slots=2**53) or 0) >= 0
    journal = MemoryJournal()
    for entry in listing.entries:
        assert entry_activity(entry, listing.sent_at_ms, NOW_MS).state
        delay = delay_of(entry, listing.sent_at_ms, NOW_MS)
        assert delay is None or delay.reason in delay.detail
        write_delay(journal, entry.job, delay)
        assert read_delay(journal, entry.job) == delay
