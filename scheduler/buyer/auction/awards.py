"""Builds an auction's awards, and computes how long a winner may take to start its contract."""

from __future__ import annotations

from dataclasses import replace

from ....protocol.contract.accounts import Terms
from ....protocol.contract.money import split_price
from ....protocol.evidence.ranking import slow_download_ms, terms_of, trial_ms
from ....protocol.job_kinds import traits
from ....protocol.limits.data import LOAD_MB_PER_S
from ....protocol.limits.job import QUEUE_AWARD_S, UPLOAD_STALLED_S
from ....protocol.limits.shared import SLOT_MS
from ....protocol.limits.trade import BIDS_COUNTED_MAX
from ....protocol.messages.trade import Announce
from ....protocol.units import format_cyx
from .bids import BidBook, BidEntry
from .effects import PublishAward

CHUNKS_PER_MB = 4


def build_award(bid_book: BidBook, rank: int, slot: int) -> PublishAward:
    """Build the award for the bid at this rank, with the best BIDS_COUNTED_MAX bids or a window that ends at it."""
    ranking = bid_book.ranking
    first = max(0, rank + 1 - BIDS_COUNTED_MAX)
    window = tuple(entry.bid for entry in ranking[first : first + BIDS_COUNTED_MAX])
    terms = _award_terms(bid_book.announce, ranking[rank], slot)
    return PublishAward(ranking[rank].bid.sender, rank - first, terms, window, _explanation(bid_book, rank, terms))


def start_within_ms(announce: Announce, winner: BidEntry) -> int:
    """Return the time from a winner's last download until it must have started the contract."""
    if not winner.is_queued:
        return trial_ms(announce, winner.bid.message)
    return int(1_000 * (UPLOAD_STALLED_S + (announce.data_mb - announce.hub_mb) / LOAD_MB_PER_S))


def longest_upload_ms(announce: Announce) -> int:
    """Return the time that an upload takes if each chunk almost stalls. A winner could fetch one chunk for ever."""
    chunks = CHUNKS_PER_MB * (1 + announce.data_mb - announce.hub_mb)
    return int(1_000 * min(QUEUE_AWARD_S, chunks * UPLOAD_STALLED_S))


def _award_terms(announce: Announce, winner: BidEntry, slot: int) -> Terms:
    """Return the terms of a bid, which stay valid until its node can have downloaded the job."""
    terms = terms_of(announce, winner.bid.message, slot)
    slot_ms = announce.slot_ms or SLOT_MS
    if winner.is_queued:
        return replace(terms, last_slot=slot + longest_upload_ms(announce) // slot_ms)
    spare_slots = max(0, slot + 1_000 * QUEUE_AWARD_S // slot_ms - terms.last_slot)
    download_slots = min(spare_slots, slow_download_ms(announce) // slot_ms)
    return replace(terms, last_slot=terms.last_slot + download_slots)


def _explanation(bid_book: BidBook, rank: int, terms: Terms) -> str:
    """Tell the user why the bid at this rank has won, and what it costs."""
    ranking = bid_book.ranking
    sellers = bid_book.sellers
    selection = "chosen by the buyer" if sellers.only or sellers.has_preference else "the best remaining"
    if not (sellers.has_preference or len(sellers.only) == 1):
        selection = bid_book.winner_rule(bid_book).merit or selection
    rank_text = f"number {rank + 1}, and {selection}," if rank else "the best"
    split = split_price(terms.price, terms.work_price)
    price_text = f"{format_cyx(split.work)} CYX for {ranking[rank].bid.message.work_ms / 1_000:.0f} s of work"
    if split.verification:
        price_text += f", plus {format_cyx(split.verification)} for verification"
    if traits(bid_book.announce.kind).counts_seconds:
        price_text = f"{format_cyx(terms.price)} CYX for the time limit of {terms.units} s"
    return f"{rank_text} of {len(ranking)} bids: {price_text}" if len(ranking) > 1 else f"the only bid: {price_text}"
