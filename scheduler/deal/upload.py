"""How a worker's upload to one juror is going, over all attempts to judge one claim."""

from __future__ import annotations

from dataclasses import dataclass

from ...protocol.contract.accounts import Terms
from ...protocol.limits.shared import MICRO
from ...protocol.limits.trade import JUROR_COST_MICRO_PER_MB
from ...protocol.limits.verification import UPLOAD_LEAST_BYTES_PER_S


def upload_most_s(terms: Terms) -> float:
    """For how long the slowest allowed line would upload all the bytes that the fee pays for."""
    return terms.fee / JUROR_COST_MICRO_PER_MB * MICRO / UPLOAD_LEAST_BYTES_PER_S


@dataclass(slots=True)
class UploadProgress:
    """Only new bytes are progress: a worker that shows the same states again, and hides the same one, makes none."""

    missed: bool = False  # something was not shown, and nothing new has come since
    advances: int = 0
    _received: int = 0  # bytes of states, in this attempt
    _most: int = 0  # in any attempt

    def begin_attempt(self) -> None:
        self._received = 0

    def receive(self, count: int) -> None:
        """Bytes of a state. Every attempt asks for the same states in the same order."""
        self._received += count
        if self._received > self._most:
            self._most = self._received
            self.advance()

    def advance(self) -> None:
        """Something has come that we did not have."""
        self.missed, self.advances = False, self.advances + 1
