"""Protocol version 4, as far as a receipt depends on it: what differs from version 3.

Until this version is released, a change to ranking, terms or pools in the live code is repeated here with literal
constants; tests/unit/protocol/evidence/test_frozen.py compares the two. After the release this file never changes.
"""

from __future__ import annotations

from typing import Literal

from . import protocol1, receipt7
from .protocol1 import Signed, Unsigned


class Announce(receipt7.Announce, frozen=True, kw_only=True):
    tokens: Unsigned = 0  # fields with their default value are no longer sent
    quorum: Literal[0] = 0  # no longer announced: a majority always decides


class Rules(receipt7.Rules):
    """Ranks bids and derives terms as the last rules of version 3 do."""

    version = 4

    def open_announce(self, raw: bytes, genesis: bytes) -> Signed[protocol1.Announce]:
        opened = self.open(raw, genesis, Announce)
        return Signed(opened.sender, opened.message)
