"""Protocol version 2, as far as a receipt depends on it: what differs from version 1.

Until this version is released, a change to ranking, terms or pools in the live code is repeated here with literal
constants; tests/unit/protocol/evidence/test_frozen.py compares the two. After the release this file never changes.
"""

from __future__ import annotations

from typing import Literal

from . import protocol1
from .protocol1 import Terms, pool_id

BF16_POOLS = frozenset({pool_id("bf16"), pool_id("bf16-large")})


class Rules(protocol1.Rules):
    """Adds pools in which jobs are computed in bf16."""

    version = 2

    def precision(self, terms: Terms) -> Literal["float32", "bf16"]:
        return "bf16" if terms.pool in BF16_POOLS else "float32"
