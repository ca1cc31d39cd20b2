"""How long a jury may take. Workers and jurors use the same object, so they agree.

Among strangers, each wait is bounded by what the fee pays for. Members wait for a slow line or a busy machine, since
they have few jurors to choose from, and a new jury costs the worker its deposit.
"""

from __future__ import annotations

from ...protocol.contract.accounts import Terms
from ...protocol.limits.deal import POSTPONED_MAX_S, VERIFICATION_MAX_S
from .state_transfer import slowest_download_s


class JuryTimes:
    """The times on a network that anybody can join."""

    postponed_max_s = 0.0  # How long the worker waits for a juror that has postponed its verdict.
    waits_for_hub = False  # Whether a juror waits for a model hub that is down.

    def verification_s(self, terms: Terms, judging_s: float) -> float:
        """Return how long a juror works on a claim, apart from the download of hub files."""
        return min(VERIFICATION_MAX_S, 2 * judging_s)

    def download_s(self, terms: Terms) -> float:
        """Return how long a juror may need to download what a claim needs."""
        return slowest_download_s(terms)


class MemberJuryTimes(JuryTimes):
    """The times on a network with a member list."""

    postponed_max_s = POSTPONED_MAX_S
    waits_for_hub = True

    def verification_s(self, terms: Terms, judging_s: float) -> float:
        return max(super().verification_s(terms, judging_s), slowest_download_s(terms))

    def download_s(self, terms: Terms) -> float:
        return VERIFICATION_MAX_S
