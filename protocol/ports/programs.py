"""What a buyer knows of the other programs that use its wallet at the same time."""

from __future__ import annotations

from typing import NamedTuple, Protocol


class FundsReservation(NamedTuple):
    """What a program needs in the escrow balance for its open sales."""

    micro_cyx: int = 0
    sales: int = 0


class Programs(Protocol):
    """Jobs are named by their numbers in the shared journal. Whatever a program holds ends with its process."""

    def follow(self, number: int) -> bool:
        """Become the one program that follows a job. False when another one does."""

    def unfollow(self, number: int) -> None: ...
    def follows_elsewhere(self, number: int) -> bool: ...
    def request_cancel(self, number: int) -> None:
        """Ask the program that follows a job to cancel it."""

    def cancel_requested(self, number: int) -> bool: ...
    def reserve(self, needed: FundsReservation) -> FundsReservation:
        """Replace this program's reservation. Returns the sum over all programs."""


class SingleProgram:
    """For a node and for simulated buyers, which have their key to themselves."""

    def follow(self, number: int) -> bool:
        return True

    def unfollow(self, number: int) -> None:
        return None

    def follows_elsewhere(self, number: int) -> bool:
        return False

    def request_cancel(self, number: int) -> None:
        return None

    def cancel_requested(self, number: int) -> bool:
        return False

    def reserve(self, needed: FundsReservation) -> FundsReservation:
        return needed
