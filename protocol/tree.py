"""What a worker binds itself to: one hash over all states of its training, from which each can be proven alone.

A state has four parts, and each part its own hash, so that weights can be shown without moments. The first leaf is the
hash of those four. Each later leaf of a training also covers the step that led there: the hash of the gradient that
entered the optimizer, and the loss. The root stands over all leaves; a node without a partner is carried up. Leaves and
inner nodes are hashed under different prefixes, so that none can be shown as the other. All hashes are blake3.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum
from typing import Annotated, NamedTuple

from blake3 import blake3
from msgspec import Meta

from .errors import RemoteError
from .limits.deal import PROOF_MAX
from .units import Buffer

HASH_BYTES = 32
LOSS_BYTES = 4
Hash = Annotated[bytes, Meta(min_length=HASH_BYTES, max_length=HASH_BYTES)]
SHARED_FROM_BYTES = 4_000_000  # less is not worth the start of threads


class Part(Enum):
    """What is shown of a leaf. Those of the state begin the names of its tensors."""

    WEIGHTS = "w"
    MOMENTS = "m"  # first moments; of momentum SGD, its velocity
    SQUARES = "v"  # second moments; empty for SGD
    BUFFERS = "b"
    GRADIENT = "g"  # of the step that led there, laid out as the weights are; empty at the first leaf
    SIDES = "s"
    """None of the state: on which side of an edge numbers fell in the step that led there. No leaf covers it, and
    whoever judges takes it only where rounding decides."""


STATE = Part.WEIGHTS, Part.MOMENTS, Part.SQUARES, Part.BUFFERS  # in the order in which a leaf covers them
HASHED = *STATE, Part.GRADIENT


class PartHashes(NamedTuple):
    """What a leaf covers: the hashes of a state's four parts and, if a training step led there, the hash of that step's
    gradient and its loss (float32, little-endian)."""

    weights: Hash
    moments: Hash
    squares: Hash
    buffers: Hash
    gradient: Annotated[bytes, Meta(max_length=HASH_BYTES)] = b""
    loss: Annotated[bytes, Meta(max_length=LOSS_BYTES)] = b""

    def of(self, part: Part) -> bytes:
        return self[HASHED.index(part)]

    @property
    def state(self) -> tuple[bytes, ...]:
        return self[: len(STATE)]


def part_hash(data: bytes | memoryview, threads: int = 1) -> bytes:
    """With up to so many threads; blake3.AUTO stands for one a core."""
    return blake3(data, max_threads=threads if len(data) >= SHARED_FROM_BYTES else 1).digest()


def state_hash(hashes: PartHashes) -> bytes:
    """Raises RemoteError when a hash has another length: their border would not be certain."""
    if any(len(value) != HASH_BYTES for value in hashes.state):
        raise RemoteError("a checkpoint must have four hashes of 32 bytes")
    return blake3(b"".join(hashes.state)).digest()


def step_leaf(state: bytes, gradient: bytes, loss: bytes) -> bytes:
    """The leaf after a training step, from the hashes of its state and gradient. Raises RemoteError."""
    if (len(gradient), len(loss)) != (HASH_BYTES, LOSS_BYTES):
        raise RemoteError("a step must have a gradient hash of 32 bytes and a loss of 4")
    return blake3(state + gradient + loss).digest()


def leaf_hash(hashes: PartHashes) -> bytes:
    """Raises RemoteError."""
    state = state_hash(hashes)
    return step_leaf(state, hashes.gradient, hashes.loss) if hashes.gradient or hashes.loss else state


def single(data: bytes | memoryview) -> PartHashes:
    """Of a leaf that has one part only, the first."""
    empty = part_hash(b"")
    return PartHashes(part_hash(data), empty, empty, empty)


class Tree:
    """The Merkle tree over at least one leaf."""

    def __init__(self, leaves: Sequence[bytes]) -> None:
        self._levels = [[blake3(b"\0" + leaf).digest() for leaf in leaves]]
        while len(below := self._levels[-1]) > 1:
            level = [_join(left, right) for left, right in zip(below[::2], below[1::2], strict=False)]
            self._levels.append(level + below[2 * len(level) :])

    @property
    def root(self) -> bytes:
        """What the claim names."""
        return self._levels[-1][0]

    def proof(self, index: int) -> tuple[bytes, ...]:
        """The partners on the way from leaf `index` to the root."""
        return tuple(self._levels[depth][place] for depth, place in _partners(index, len(self._levels[0])))


def check_proof(root: bytes, count: int, index: int, leaf: bytes, proof: Sequence[bytes]) -> None:
    """Hold leaf `index` of `count` against the root. Raises RemoteError."""
    if not 0 <= index < count:
        raise RemoteError(f"there is no leaf {index} among {count}")
    partners = [place for _, place in _partners(index, count)]
    if len(proof) != len(partners) or any(len(value) != HASH_BYTES for value in proof):
        raise RemoteError(f"the length of the Merkle proof of leaf {index} does not match the tree's depth")
    node = blake3(b"\0" + leaf).digest()
    for place, partner in zip(partners, proof, strict=True):
        node = _join(node, partner) if place % 2 else _join(partner, node)
    if node != root:
        raise RemoteError(f"leaf {index} is not in the claimed Merkle tree")


@dataclass(frozen=True, slots=True)
class ShownState:
    """What a worker shows of a state: some of its parts, and how they hang together with what it claimed.

    Where slices were asked for, each part is their opening (`evidence/slices.py`), which `check` knows nothing of.
    """

    parts: Mapping[Part, Buffer]
    hashes: PartHashes
    proof: Annotated[tuple[Hash, ...], Meta(max_length=PROOF_MAX)]  # empty for a state between two leaves

    def check(self, root: bytes, count: int, index: int) -> None:
        """Hold it against leaf `index` of `count` under `root`. Raises RemoteError."""
        check_proof(root, count, index, leaf_hash(self.hashes), self.proof)
        for part, data in self.parts.items():
            if part in HASHED and part_hash(data) != (self.hashes.of(part) or part_hash(b"")):
                raise RemoteError(f"the {part.name.lower()} provided for leaf {index} do not match the claim")


def _join(left: bytes, right: bytes) -> bytes:
    return blake3(b"\1" + left + right).digest()


def _partners(index: int, count: int) -> Iterator[tuple[int, int]]:
    """Depth and place of each partner on the way up."""
    depth = 0
    while count > 1:
        if index ^ 1 < count:
            yield depth, index ^ 1
        index = index // 2
        count = (count + 1) // 2
        depth = depth + 1
