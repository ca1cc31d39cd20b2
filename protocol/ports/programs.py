"""The interface by which buyer programs that share one wallet coordinate."""

from __future__ import annotations

from typing import NamedTuple, Protocol


class FundsReservation(NamedTuple):
    """The escrow balance that a program needs for its open auctions."""

    micro_cyx: int = 0
    sales: int = 0


class Programs(Protocol):
    """Coordinates jobs and funds among the programs that use one wallet.

    Jobs are identified by their numbers in the shared journal. A program's locks and reservations end with its process.
    """

    def follow(self, number: int) -> bool:
        """Become the only program that follows a job. Returns False if another program already does."""

    def unfollow(self, number: int) -> None: ...
    def follows_here(self, number: int) -> bool: ...
    def follows_elsewhere(self, number: int) -> bool: ...
    def begin_sale(self) -> bool:
        """Become the only program that auctions a job. Returns False if another program already does."""

    def end_sale(self) -> None: ...
    def reserve(self, needed: FundsReservation) -> FundsReservation:
        """Replace this program's reservation. Returns the sum over all programs."""


class SingleProgram:
    """The trivial `Programs` of nodes and simulated buyers, which do not share their key."""

    def follow(self, number: int) -> bool:
        return True

    def unfollow(self, number: int) -> None:
        return None

    def follows_here(self, number: int) -> bool:
        return False

    def follows_elsewhere(self, number: int) -> bool:
        return False

    def begin_sale(self) -> bool:
        return True

    def end_sale(self) -> None:
        return None

    def reserve(self, needed: FundsReservation) -> FundsReservation:
        return needed
