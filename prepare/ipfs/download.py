"""Writes a UnixFS file or directory to disk. Each block is checked against its CID before it is used.

Blocks may be linked many times, so a few of them can stand for any amount of data. The limits count each use.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Executor
from dataclasses import dataclass
from pathlib import Path
from typing import IO

from ...executor.limits import DATASET_MAX_BYTES, IPFS_BLOCKS_MAX, IPFS_DEPTH_MAX, IPFS_PARALLEL_REQUESTS
from ...protocol.causes import shortened
from ...protocol.errors import LocalError
from .blocks import IDENTITY, Cid, NodeType, UnixFsNode, parse_block

NAME_MAX_BYTES = 255


@dataclass(slots=True)
class DagReader:
    """Downloads one DAG.

    `get` fetches a block, and `pool` runs such calls concurrently. Methods raise LocalError, OSError, or ValueError for
    a malformed DAG.
    """

    get: Callable[[Cid], bytes]
    pool: Executor
    max_bytes: int = DATASET_MAX_BYTES
    max_blocks: int = IPFS_BLOCKS_MAX
    _bytes: int = 0
    _blocks: int = 0

    def resolve(self, root: Cid, path: Sequence[str]) -> UnixFsNode:
        """Return the node at a path below `root`."""
        node = self._node(root)
        for name in path:
            entries = self.entries(node) if node.is_directory else {}
            if name not in entries:
                names = shortened(", ".join(map(ascii, sorted(entries)[:8])), 200)
                fix = f"it has {names}" if entries else "shorten the path"
                raise LocalError(f"has no entry {name[:80]!a}", field="ipfs", fix=fix)
            node = self._node(entries[name])
        return node

    def entries(self, directory: UnixFsNode) -> dict[str, Cid]:
        """Return a directory's entries by name. Every name is validated as a safe path component."""
        cids = dict[str, Cid]()
        for raw_name, cid in self._links(directory, 0):
            if (name := checked_name(raw_name)) in cids:
                raise ValueError(f"a directory has two entries called {name[:80]!a}")
            cids[name] = cid
        return cids

    def write(self, node: UnixFsNode, target: Path, depth: int = 0) -> None:
        """Create `target`, which must not exist."""
        _check_depth(depth)
        if node.is_directory:
            target.mkdir()
            entries = self.entries(node)
            for name, child in zip(entries, self._nodes(list(entries.values())), strict=True):
                self.write(child, target / name, depth + 1)
        elif node.is_file:
            self._reserve(node.size, target.parent)
            with target.open("xb") as file:
                self._copy(node, file, depth)
        else:
            message = f"{target.name!a} is a {node.type.name.lower()}, and only files and directories are read"
            raise LocalError(message, field="ipfs", fix="add the data to IPFS without links")

    def _copy(self, node: UnixFsNode, file: IO[bytes], depth: int) -> None:
        _check_depth(depth)
        file.write(node.data)
        for size, child in zip(node.link_sizes, self._nodes([cid for _, cid in node.links]), strict=True):
            if not child.is_file or child.size != size:
                raise ValueError("a part of a file does not have the size that is declared for it")
            self._copy(child, file, depth + 1)

    def _links(self, node: UnixFsNode, depth: int) -> Iterator[tuple[bytes, Cid]]:
        """Yield a directory's links, descending into shards.

        In a shard, each name starts with its bucket number. A name that is only a bucket number links to a sub-shard.
        """
        _check_depth(depth)
        self._count_blocks(len(node.links) if node.type is NodeType.SHARD else 0)
        prefix = len(f"{node.fanout - 1:X}") if node.type is NodeType.SHARD else 0
        yield from ((name[prefix:], cid) for name, cid in node.links if not prefix or len(name) != prefix)
        for shard in self._nodes([cid for name, cid in node.links if prefix and len(name) == prefix]):
            if shard.type is not NodeType.SHARD:
                raise ValueError("a part of a sharded directory is not a shard")
            yield from self._links(shard, depth + 1)

    def _nodes(self, cids: Sequence[Cid]) -> Iterator[UnixFsNode]:
        self._count_blocks(len(cids))
        for first in range(0, len(cids), IPFS_PARALLEL_REQUESTS):
            batch = cids[first : first + IPFS_PARALLEL_REQUESTS]
            yield from map(parse_block, batch, self.pool.map(self._fetch_verified, batch))

    def _node(self, cid: Cid) -> UnixFsNode:
        return next(self._nodes([cid]))

    def _fetch_verified(self, cid: Cid) -> bytes:
        block = cid.digest if cid.hash_code == IDENTITY else self.get(cid)
        if not cid.matches(block):
            fix = "use your own Kubo, or another gateway that serves raw blocks"
            raise LocalError(f"the IPFS server sent bytes that do not match block {cid}", field="ipfs", fix=fix)
        return block

    def _count_blocks(self, links: int) -> None:
        self._blocks += links
        if self._blocks > self.max_blocks:
            fix = "add it to IPFS with larger chunks, or as fewer files"
            raise LocalError(f"has more than {self.max_blocks:,} blocks", field="ipfs", fix=fix)

    def _reserve(self, size: int, folder: Path) -> None:
        self._bytes += size
        if self._bytes > self.max_bytes:
            raise LocalError(f"has more than {self.max_bytes:,} bytes", field="ipfs", fix="use a smaller dataset")
        if size > shutil.disk_usage(folder).free:
            raise LocalError("does not fit on the disk", field="ipfs", fix=f"free {size >> 20} MiB, or set TMPDIR")


def checked_name(raw_name: bytes) -> str:
    """Decode a file name. Raises ValueError if it is invalid or could escape its directory."""
    unsafe = any(byte < 0x20 or byte in b"/\\\x7f" for byte in raw_name)
    if unsafe or raw_name in (b"", b".", b"..") or len(raw_name) > NAME_MAX_BYTES:
        raise ValueError(f"{os.fsdecode(raw_name[:80])!a} cannot be the name of a file")
    return os.fsdecode(raw_name)


def _check_depth(depth: int) -> None:
    if depth > IPFS_DEPTH_MAX:
        raise ValueError(f"it is nested more than {IPFS_DEPTH_MAX} levels deep")
