"""Decides whether a silent node is known to be off. Silence alone may be a timeout, a partition or a missing relay."""

from __future__ import annotations

from contextlib import suppress

import trio

from ...protocol.contract.pools import PROGRAM_POOLS
from ...protocol.errors import CyxError
from ...protocol.limits.presence import ABSENCE_READ_TIMEOUT_S
from ...protocol.ports.ledger import Ledger
from ...protocol.units import NodeId

SILENCE_CAUSES = "it may be off, or lack a connection or a relay"
"""What people are told about a node that does not answer and is not known to be off."""


async def is_known_off(ledger: Ledger, node: NodeId) -> bool:
    """Return whether a node that does not answer has withdrawn its juror registrations, or has let them all lapse.

    A running node renews them. The result is False if the chain does not answer, and for a node without any
    registration, since the chain may have refused it as a juror.
    """
    with trio.move_on_after(ABSENCE_READ_TIMEOUT_S), suppress(CyxError):
        slot = await ledger.slot()
        registries = [await ledger.roll(pool) for pool in PROGRAM_POOLS]
        last_slots = [entry.until for registry in registries for entry in registry.places if entry.key == node]
        return bool(last_slots) and max(last_slots) <= slot
    return False
