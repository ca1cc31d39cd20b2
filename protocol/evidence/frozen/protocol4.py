"""Protocol version 4, as far as a receipt depends on it: what differs from version 3.

Until this version is released, a change to ranking, terms or pools in the live code is repeated here with literal
constants; tests/unit/protocol/evidence/test_frozen.py compares the two. After the release this file never changes.
"""

from __future__ import annotations

from . import receipt7


class Rules(receipt7.Rules):
    """Ranks bids and derives terms as the last rules of version 3 do."""

    version = 4
