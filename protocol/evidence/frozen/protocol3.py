"""Protocol version 3, as far as a receipt depends on it: what differs from version 2.

Until this version is released, a change to ranking, terms or pools in the live code is repeated here with literal
constants; tests/unit/protocol/evidence/test_frozen.py compares the two. After the release this file never changes.
"""

from __future__ import annotations

from . import protocol2


class Rules(protocol2.Rules):
    """Leaves cover gradients, which changes neither ranking nor terms."""

    version = 3
