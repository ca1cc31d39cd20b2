"""The messages with which a buyer reads the metrics log of its training contract.

They have no envelope, because the stream authenticates the peer and they never serve as evidence.
"""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from ..limits.deal import LOSSES_MAX, METRICS_PAGES_MAX, MOMENTS_MAX
from .deal import Moment
from .fields import Count, JobMessage, Message, Sig


class MetricsRequest(JobMessage, frozen=True):
    """Asks the worker for the pages of its log from `page` on. They are counted from 0."""

    page: Count
    permit: Sig | None = None
    """The buyer's signature over `permit_message`, with which another process of its home reads under its own key."""


def permit_message(job: bytes, reader: bytes) -> bytes:
    """Return what a buyer signs to let the key `reader` see the metrics of a contract."""
    return b"cyx/metrics" + job + reader


class MetricsPage(Message, frozen=True):
    """The losses of consecutive steps, the evaluations and epoch ends among them, and the last progress."""

    first_step: Count  # the number of steps before the first loss
    losses: Annotated[bytes, Meta(max_length=4 * LOSSES_MAX)]  # float32, little-endian
    step_time_us: Count
    moments: Annotated[tuple[Moment, ...], Meta(max_length=MOMENTS_MAX)]


class MetricsAnswer(Message, frozen=True):
    """Some of the requested pages, each an encoded MetricsPage. `has_more` says that the log has further ones."""

    pages: Annotated[tuple[bytes, ...], Meta(max_length=METRICS_PAGES_MAX)]
    has_more: bool
