"""Caps, by the announcement alone, the times that a bid can write into a contract.

A buyer may end a contract only after twice its instalment and its judging time, and both grow with the bid's times. A
cheap bid could otherwise hold a job for weeks. Buyers ignore a bid beyond these caps, and workers make none.
"""

from __future__ import annotations

from ..contract.footprint import upload_s
from ..job_kinds import traits
from ..limits import trade as limits
from ..messages.trade import Announce, Bid
from .ranking import counts, longest_ms, size_of, terms_of


def max_upload_ms(announce: Announce) -> int:
    """Return the time in which the slowest allowed uplink serves one claim. This also caps the judging time."""
    uplink = limits.UPLINK_MIN_BYTES_PER_S
    slowest_s = upload_s(announce.kind, announce.state_mb, uplink, split=True, saved_mb=announce.saved_mb or 0)
    return min(1_000 * limits.UPLOAD_MAX_S, max(limits.SLOWEST_LEAST_MS, 1_000 * slowest_s))


def max_instalment_ms(announce: Announce) -> int:
    """Return the longest time that a bid may state for one instalment.

    It is at least an hour, so INSTALMENTS_MAX of them allow a contract of six weeks or more.
    """
    if not traits(announce.kind).has_instalments:
        return longest_ms(announce)
    judging_ms = size_of(announce).judging_ms(max_upload_ms(announce), with_hub=False)
    # An instalment has whole units, which can make it almost twice as long as intended.
    return 2 * max(1_000 * limits.INSTALMENT_S, judging_ms)


def instalment_ms(announce: Announce, bid: Bid) -> int:
    """Return the time that a bid states for one instalment."""
    terms = terms_of(announce, bid, 0)
    return (bid.work_ms - bid.upload_ms) * terms.instalment // terms.units


def within_limits(announce: Announce, bid: Bid) -> bool:
    return bid.upload_ms <= max_upload_ms(announce) and instalment_ms(announce, bid) <= max_instalment_ms(announce)


def is_acceptable(announce: Announce, bid: Bid, *, may_queue: bool = False) -> bool:
    """Return whether a bid passes all checks of a buyer that need no chain.

    A bid for a place in a queue may start at any time, and its award lasts for hours. So it counts only among members.
    """
    starts_in_time = bid.starts_in_ms <= 1_000 * limits.STARTS_IN_MAX_S if bid.queue is None else may_queue
    return starts_in_time and counts(announce, bid) and within_limits(announce, bid)
