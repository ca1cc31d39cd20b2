"""Detects network partitions from the presence records that peers return.

The doctor receives no gossip, but each heartbeat carries a digest of the members that its sender sees. If two groups of
nodes in one gossip shard keep reporting different digests, the groups do not receive each other's messages.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable

import msgspec

from ...protocol.envelope.envelope import Signed
from ...protocol.limits.presence import SPLIT_DIFFERING_MIN, SPLIT_EVIDENCE_MS
from ...protocol.messages.presence import Capability, Heartbeat
from ...protocol.units import NodeId
from ...scheduler.presence.cells import Cell, shard_of
from .checkup import CheckResult, warning

NodesByDigest = dict[bytes, set[NodeId]]
"""Maps a membership digest to the nodes whose latest heartbeat carries it."""


def group_by_digest(records: Iterable[Signed[msgspec.Struct]]) -> dict[Cell, NodesByDigest]:
    """Group the nodes of each gossip shard by their membership digest.

    Heartbeats that lag behind the newest one by SPLIT_EVIDENCE_MS or more are ignored as stale.
    """
    pools: dict[NodeId, bytes] = {}
    latest: dict[NodeId, Heartbeat] = {}
    for record in records:
        match record.message:
            case Capability(execution_class=name):
                pools[record.sender] = name
            case Heartbeat() as heartbeat:
                previous = latest.get(record.sender)
                latest[record.sender] = (
                    heartbeat if previous is None or previous.sequence < heartbeat.sequence else previous
                )
            case _:
                pass
    newest_ms = max((heartbeat.sent_at_ms for heartbeat in latest.values()), default=0)
    cells: dict[Cell, NodesByDigest] = defaultdict(lambda: defaultdict(set))
    for node, heartbeat in latest.items():
        if node in pools and newest_ms - heartbeat.sent_at_ms < SPLIT_EVIDENCE_MS:
            cell = Cell(pools[node], heartbeat.shards, shard_of(node, heartbeat.shards))
            cells[cell][heartbeat.membership_digest].add(node)
    return cells


def check_partitions(records: Iterable[Signed[msgspec.Struct]]) -> list[CheckResult]:
    """Return a warning for each gossip shard that appears to be partitioned."""
    warnings = []
    for cell, groups in group_by_digest(records).items():
        sizes = sorted((len(nodes) for nodes in groups.values() if len(nodes) >= SPLIT_DIFFERING_MIN), reverse=True)
        if len(sizes) > 1:
            text = f"the nodes of pool {cell.execution_class.hex()[:16]} do not all see one another: "
            text += (
                " and ".join(f"{size} agree" for size in sizes) + " on the membership; there may be a network partition"
            )
            fix = "check again in two minutes; if it persists: do all nodes use the same bootstrap"
            warnings.append(warning(text, f"{fix} addresses, and can they dial one another?"))
    return warnings
