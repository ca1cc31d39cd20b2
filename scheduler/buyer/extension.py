"""The interfaces through which an extension buys a job kind of its own."""

from __future__ import annotations

from abc import ABC, abstractmethod

from ...protocol.units import JobId
from .auction.sale import Sale
from .providers import Providers
from .recorder import JobRecorder
from .request import JobRequest


class KindSelling(ABC):
    """Adds the rules of one job kind to its auctions."""

    @abstractmethod
    async def with_sellers(self, request: JobRequest, providers: Providers) -> JobRequest:
        """Before a job is priced, exclude the nodes that fit it but cannot take it. Raises LocalError."""

    @abstractmethod
    def prepare(self, sale: Sale, job: JobId, request: JobRequest, providers: Providers, recorder: JobRecorder) -> None:
        """Change a sale before it is announced."""
