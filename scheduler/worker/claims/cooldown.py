"""Keeps a worker from taking a buyer's verified jobs for a day after one of its claims was refused.

A buyer can write an order that no juror reproduces, and pays nothing for it. Without the cooldown, it could repeat that
order until the worker has lost its whole stake.
"""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress

from ....protocol.errors import LocalError
from ....protocol.limits.deal import REFUSAL_COOLDOWN_S
from ....protocol.units import NodeId
from ...wire.party import Party

PREFIX = b"cooldown/"


class BuyerCooldown:
    """Stores when each buyer's cooldown ends. The node's owner has exempted the buyers in `allowed`."""

    def __init__(self, party: Party, allowed: Collection[NodeId] = ()) -> None:
        self._party = party
        self._allowed = allowed
        self._until_ms = {
            NodeId(key.removeprefix(PREFIX)): int.from_bytes(value, "big") for key, value in party.journal.items(PREFIX)
        }

    def begin(self, buyer: NodeId) -> None:
        """Start a buyer's cooldown, and delete those that have ended. On a full disk, it lasts only until a restart."""
        journal = self._party.journal
        now_ms = self._party.wire.clock.unix_ms()
        ends_at_ms = now_ms + 1_000 * REFUSAL_COOLDOWN_S
        keys = self._keys_of_home(buyer)
        self._until_ms |= dict.fromkeys(keys, ends_at_ms)
        with suppress(LocalError):
            for key in keys:
                journal.put(PREFIX + key, ends_at_ms.to_bytes(8, "big"))
            for key in [key for key, until_ms in self._until_ms.items() if until_ms <= now_ms]:
                del self._until_ms[key]
                journal.note(PREFIX + key, b"")

    def remaining_s(self, buyer: NodeId) -> int:
        """Return the seconds for which the buyer's verified jobs are still declined, or 0."""
        if buyer in self._allowed or not self._until_ms:
            return 0
        until_ms = max(self._until_ms.get(key, 0) for key in self._keys_of_home(buyer))
        return max(0, until_ms - self._party.wire.clock.unix_ms()) // 1_000

    def _keys_of_home(self, buyer: NodeId) -> list[NodeId]:
        """Return the keys that share a buyer's cooldown. New keys are free, so these are all keys of its home."""
        members = self._party.wire.members
        home = members.home_of(buyer)
        return [buyer] if home is None else sorted(members.keys_of(home))
