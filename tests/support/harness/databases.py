"""Helps tests that depend on whether plyvel, the library for LevelDB, is installed."""

from unittest.mock import patch

import pytest

from cyxnode.ledger import journal

plyvel = journal.plyvel
needs_plyvel = pytest.mark.skipif(plyvel is None, reason="writes a LevelDB, and plyvel has no wheel for this Python")


def without_plyvel():
    """Returns a context in which cyxnode behaves as it does from Python 3.13 on."""
    return patch.object(journal, "plyvel", None)
