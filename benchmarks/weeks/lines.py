"""Makes the download of a small placeholder take as long as the dataset, adapter or state that it stands for."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any
from unittest.mock import patch

from cyxnode.protocol.limits.shared import MICRO
from cyxnode.protocol.units import JobId, NodeId
from cyxnode.scheduler.data.service import DataService
from cyxnode.simulation.plan import MBIT
from cyxnode.simulation.world.world import Peer, World

LINE_BYTES_PER_S = 20 * MBIT
PIECE_MB = 100.0  # A broken download loses at most this much.
BUYER_PIECE_MB = 10.0  # A buyer has to see that its upload moves.


@dataclass(slots=True)
class Lines:
    """Charges each blob in `blob_mb` to its sender's uplink, which it shares with the states for jurors."""

    world: World
    blob_mb: dict[str, float] = field(default_factory=dict)
    _received_mb: defaultdict[tuple[NodeId, str], float] = field(default_factory=lambda: defaultdict(float))

    def is_downlink_taken(self, receiver: Peer) -> bool:
        """Return whether any other member is uploading, which is taken to stop this one's download from the hub."""
        peers = (*self.world.peers, *self.world.requesters)
        return any(peer.compute.uplink.is_busy for peer in peers if peer is not receiver)

    @contextmanager
    def installed(self) -> Iterator[None]:
        bring = DataService.bring

        async def bring_slowly(
            data: DataService, cid: str, sources: Sequence[NodeId], *, job: JobId, **options: Any
        ) -> int:
            if cid in self.blob_mb and data.blobs.size(cid) is None:
                await self._transfer(cid, sources, data.wire.me, job)
            return await bring(data, cid, sources, job=job, **options)

        with patch.object(DataService, "bring", bring_slowly):
            yield

    async def _transfer(self, cid: str, sources: Sequence[NodeId], receiver: NodeId, job: JobId) -> None:
        """Wait until the blob has arrived or no source is online. In that case, the real download fails next."""
        peers = {peer.node_id: peer for peer in (*self.world.peers, *self.world.requesters)}
        for source in (node for node in sources if node != receiver):
            service = peers[source].service
            while self.world.network.reachable(source, receiver):
                piece_mb = min(
                    PIECE_MB if service is None else BUYER_PIECE_MB,
                    self.blob_mb[cid] - self._received_mb[receiver, cid],
                )
                if piece_mb <= 0:
                    del self._received_mb[receiver, cid]
                    return
                await peers[source].compute.uplink.send(piece_mb, LINE_BYTES_PER_S)
                self._received_mb[receiver, cid] += piece_mb
                if service is not None:
                    service.sales.record_upload(job, receiver, round(piece_mb * MICRO))
