"""Names wrong clocks, and corrects for this machine's in a closed network (docs/reference/network.md, Clocks).

Gossip is ignored if its timestamp is more than CLOCK_SKEW_MS off. When a peer's timestamp is that far from ours, the
chain's clock decides who is wrong. A peer can lie and a chain can stall, so a correction needs both: its size comes
from the chain alone, and at least as many peers must agree with the chain as with this machine. Where anybody can add
keys, their agreement proves nothing, so a wrong clock is only named.

A correction applies to the timestamps of gossip alone. Expiries and stored times stay on the machine's clock.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

import trio

from ...common.text import duration_text
from ...protocol.bounded_dict import BoundedDict
from ...protocol.limits.shared import CAPABILITY_INTERVAL_MS, CLOCK_SKEW_MS, HEARTBEAT_LATEST_MS
from ...protocol.messages.presence import Capability, Heartbeat
from ...protocol.ports.machine import Clock
from ...protocol.units import NodeId, base58

CLOCK_FIX = "turn on time synchronization where the clock is wrong, on Linux with `sudo timedatectl set-ntp true`"
NAMED_PEERS_MAX = 3
_SAMPLES_MAX = 64
_SAMPLE_KEPT_MS = 300_000
_JUMP_MS = 5_000  # A wall clock that moves this far against the monotonic one was set, or the machine has slept.


class _Sample(NamedTuple):
    ahead_ms: int  # how far the peer's clock is ahead of this machine's
    at_ms: int  # monotonic


def difference_text(ahead_ms: float) -> str:
    """Return a phrase such as '90 s ahead of' or '3.0 h behind'."""
    return f"{duration_text(abs(ahead_ms) / 1_000)} {'ahead of' if ahead_ms > 0 else 'behind'}"


def peer_clock_text(peer: NodeId, ahead_ms: int) -> str:
    return f"the clock of {base58(peer)[:8]} is about {difference_text(ahead_ms)} ours, so its messages may be ignored"


def author_time_ms(records: Iterable[object]) -> int | None:
    """Estimate a provider's time from its current presence records, assuming that they are halfway to their renewal."""
    times_ms = {type(record): record.sent_at_ms for record in records if isinstance(record, Heartbeat | Capability)}
    max_age_ms = HEARTBEAT_LATEST_MS if Heartbeat in times_ms else CAPABILITY_INTERVAL_MS
    return max(times_ms.values()) + max_age_ms // 2 if times_ms else None


class NetworkTime:
    """The time that this process uses in gossip. `disputed` is set when the chain's clock should be consulted."""

    def __init__(self, clock: Clock) -> None:
        self.disputed = trio.Event()
        self._clock = clock
        self._samples = BoundedDict[NodeId, _Sample](_SAMPLES_MAX)
        self._chain_ahead_ms = 0  # It is 0 unless the chain has shown this machine's clock to be wrong.
        self._is_corrected = False
        self._origin_ms: int | None = None

    @property
    def correction_ms(self) -> int:
        if self._is_corrected:
            self._forget_after_jump()
        return self._chain_ahead_ms if self._is_corrected else 0

    def unix_ms(self) -> int:
        return self._clock.unix_ms() + self.correction_ms

    def observe(self, peer: NodeId, peer_time_ms: int) -> None:
        """Record a time that `peer` itself has just delivered. A forwarded one may have been held back."""
        self._forget_after_jump()
        ahead_ms = peer_time_ms - self._clock.unix_ms()
        if abs(ahead_ms - self.correction_ms) > CLOCK_SKEW_MS or (self._chain_ahead_ms and not self._is_corrected):
            self.disputed.set()
        self._samples[peer] = _Sample(ahead_ms, self._clock.monotonic_ms())

    def compare(self, chain_time_ms: int, *, may_correct: bool) -> None:
        """Decide by the chain's present time whether this machine's clock is wrong."""
        peers_ahead_ms = self._peers_ahead_ms().values()
        chain_ahead_ms = chain_time_ms - self._clock.unix_ms()
        own_votes = 0
        chain_votes = 0
        for ahead_ms in peers_ahead_ms:
            if abs(ahead_ms - chain_ahead_ms) <= min(CLOCK_SKEW_MS, abs(ahead_ms)):
                chain_votes += 1
            elif abs(ahead_ms) <= CLOCK_SKEW_MS:
                own_votes += 1
        # Two clocks that are each within half of the limit accept each other's gossip.
        is_wrong = abs(chain_ahead_ms) > CLOCK_SKEW_MS // 2 and chain_votes >= own_votes
        self._is_corrected = is_wrong and may_correct and (chain_votes > 0 or self._is_corrected)
        self._chain_ahead_ms = chain_ahead_ms if is_wrong and (may_correct or chain_votes) else 0

    def wrong_peers(self) -> dict[NodeId, int]:
        """Return a few peers whose clocks are wrong, and how far each is ahead of the time that we use."""
        wrong_peers = [
            (peer, ahead_ms - self.correction_ms)
            for peer, ahead_ms in sorted(self._peers_ahead_ms().items())
            if abs(ahead_ms - self._chain_ahead_ms) > CLOCK_SKEW_MS
        ]
        return dict(wrong_peers[:NAMED_PEERS_MAX])

    def problems(self) -> list[str]:
        """Describe this machine's clock if it is wrong, and those of a few peers that are."""
        texts = [peer_clock_text(peer, ahead_ms) for peer, ahead_ms in self.wrong_peers().items()]
        if not self._chain_ahead_ms:
            return texts
        effect = "cyxnode corrects for it" if self._is_corrected else "peers may ignore its messages"
        return [f"this machine's clock is {difference_text(-self._chain_ahead_ms)} the network's; {effect}", *texts]

    def _peers_ahead_ms(self) -> dict[NodeId, int]:
        self._forget_after_jump()
        oldest_ms = self._clock.monotonic_ms() - _SAMPLE_KEPT_MS
        return {peer: sample.ahead_ms for peer, sample in self._samples.items() if sample.at_ms > oldest_ms}

    def _forget_after_jump(self) -> None:
        """Discard all comparisons if the machine's clock may have been set since they were made."""
        origin_ms = self._clock.unix_ms() - self._clock.monotonic_ms()
        if self._origin_ms is not None and abs(origin_ms - self._origin_ms) > _JUMP_MS:
            self._samples.clear()
            self._chain_ahead_ms = 0
            self._is_corrected = False
        self._origin_ms = origin_ms
