"""Makes the download of a small placeholder take as long as the dataset, adapter or state that it stands for."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any
from unittest.mock import patch

from cyxnode.protocol.units import JobId, NodeId
from cyxnode.scheduler.data.service import DataService
from cyxnode.simulation.plan import MBIT
from cyxnode.simulation.world.world import World

LINE_BYTES_PER_S = 20 * MBIT
PIECE_MB = 100.0  # A broken download loses at most this much.


@dataclass(slots=True)
class Lines:
    """Charges each blob in `blob_mb` to its sender's uplink, which it shares with the states for jurors."""

    world: World
    blob_mb: dict[str, float] = field(default_factory=dict)
    _received_mb: defaultdict[tuple[NodeId, str], float] = field(default_factory=lambda: defaultdict(float))

    @contextmanager
    def installed(self) -> Iterator[None]:
        bring = DataService.bring

        async def bring_slowly(
            data: DataService, cid: str, sources: Sequence[NodeId], *, job: JobId, **options: Any
        ) -> int:
            if cid in self.blob_mb and data.blobs.size(cid) is None:
                await self._transfer(cid, sources, data.wire.me)
            return await bring(data, cid, sources, job=job, **options)

        with patch.object(DataService, "bring", bring_slowly):
            yield

    async def _transfer(self, cid: str, sources: Sequence[NodeId], receiver: NodeId) -> None:
        """Wait until the blob has arrived or no source is online. In that case, the real download fails next."""
        peers = {peer.node_id: peer for peer in (*self.world.peers, *self.world.requesters)}
        for source in (node for node in sources if node != receiver):
            while self.world.network.reachable(source, receiver):
                piece_mb = min(PIECE_MB, self.blob_mb[cid] - self._received_mb[receiver, cid])
                if piece_mb <= 0:
                    del self._received_mb[receiver, cid]
                    return
                await peers[source].compute.uplink.send(piece_mb, LINE_BYTES_PER_S)
                self._received_mb[receiver, cid] += piece_mb
