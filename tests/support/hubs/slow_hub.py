"""A model hub in virtual time, whose files have real bytes."""

from __future__ import annotations

from dataclasses import dataclass, field
from hashlib import sha256

import trio

from cyxnode.protocol.envelope.cid import CHUNK_BYTES
from cyxnode.protocol.hub import HubFile, HubTensor
from cyxnode.protocol.ports.hub import HubFailed, HubUnavailable
from cyxnode.protocol.ports.members import PublicNetwork
from support.market.data_world import noise


class AllMembers(PublicNetwork):
    """A member list on which every key is a home of its own."""

    has_list = True

    def home_of(self, node):
        return node.hex()[:8]


@dataclass
class SlowHub:
    """Implements `WeightHub`, and takes `chunk_s` for each chunk."""

    chunk_s: float = 1.0
    is_down: bool = False
    has_token: bool = False
    sent_chunks: int = 0
    contents: dict[str, bytes] = field(default_factory=dict)

    def add(self, chunks: int = 8) -> HubFile:
        path = f"{len(self.contents)}.safetensors"
        data = self.contents[path] = noise(chunks * CHUNK_BYTES, seed=len(self.contents))
        return HubFile(
            repository="me/model",
            revision="c0" * 20,
            path=path,
            sha256=sha256(data).digest(),
            size=len(data),
            tensors=(HubTensor(0, "float32", 8),),
        )

    async def download(self, file, *, start=0, wait=True):
        if file.path not in self.contents:
            raise HubFailed("the hub answers HTTP 404")
        for offset in range(start, file.size, CHUNK_BYTES):
            if self.is_down:
                raise HubUnavailable("the hub answers HTTP 503")
            await trio.sleep(self.chunk_s)
            self.sent_chunks += 1
            yield self.contents[file.path][offset : offset + CHUNK_BYTES]
