"""How a worker's upload to one juror is going, over all attempts to judge one claim."""

from __future__ import annotations

from dataclasses import dataclass, field

from ...protocol.contract.accounts import Terms
from ...protocol.limits.shared import MICRO
from ...protocol.limits.trade import JUROR_COST_MICRO_PER_MB
from ...protocol.limits.verification import UPLOAD_LEAST_BYTES_PER_S
from ...protocol.tree import Part

Request = tuple[int, tuple[Part, ...], bytes]  # a leaf, its parts, and their slices


def upload_most_s(terms: Terms) -> float:
    """For how long the slowest allowed line would upload all the bytes that the fee pays for."""
    return terms.fee / JUROR_COST_MICRO_PER_MB * MICRO / UPLOAD_LEAST_BYTES_PER_S


@dataclass(slots=True)
class UploadProgress:
    """Only new bytes are progress: a worker that shows the same states again, and hides the same one, makes none."""

    missed: bool = False  # something was not shown, and nothing new has come since
    advances: int = 0
    refused: Request | None = None  # the last state that was not shown
    _most: dict[Request, int] = field(default_factory=dict)  # bytes that have come in any one try

    def received(self, request: Request, count: int) -> None:
        """So many bytes of a state have come in the present try."""
        if count > self._most.get(request, 0):
            self._most[request] = count
            self.advance()

    def advance(self) -> None:
        """Something has come that we did not have."""
        self.missed, self.advances = False, self.advances + 1
