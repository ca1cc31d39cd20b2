"""Reveals any state of a finished job for jurors: from a checkpoint, or replayed from the nearest one before it.

A replayed state is stored, so the other jurors get it at no further cost. A gradient is computed again from the state
before it, unless the trainer has kept it. Nothing stays in the device's memory.
"""

from __future__ import annotations

from collections.abc import Collection, Generator, Iterator, Mapping, Sequence

import numpy as np
from blake3 import blake3

from ...protocol.bounded_dict import BoundedDict
from ...protocol.errors import DeviceFailed, RemoteError
from ...protocol.evidence.slices import open_slices
from ...protocol.evidence.subtrees import Words
from ...protocol.limits.trade import STEPS_CHECKED
from ...protocol.limits.verification import PIECE_BYTES, REBUILT_KEPT
from ...protocol.tree import STATE, Part, PartHashes, ShownState, Tree, leaf_hash, part_hash
from ...protocol.units import Buffer
from ..device.gradients import flatten, gradients_of
from ..kernels.registry import kernels_for
from ..program.edges import SideRecorder
from .checkpoints import Checkpoints
from .computation import Computation, StepGradient
from .layout import Layout, aligned_copy, bytes_of
from .model import State
from .step_journal import StepDigest

# Limits of the cache of revealed slices, gradients and activation masks.
_CACHE_MAX_ENTRIES = 64
_CACHE_MAX_BYTES = 512 * 1024**2
_KEPT_GRADIENTS_BYTES = 64 * 1024**2
_SHORT_CLAIM_UNITS = 32 * STEPS_CHECKED  # Replaying the drawn steps would add over 3 % to such a claim.


def gradients_to_keep(computation: Computation, units: int, spare_bytes: int) -> int:
    """Return how many of an instalment's last gradients to keep in memory instead of replaying them.

    A short instalment keeps all if they fit into `spare_bytes`. Any other keeps a few, since every claim needs the last
    one. A GPU keeps none, because it would have to wait for the copy.
    """
    if computation.device.type != "cpu":
        return 0
    size = max(1, computation.layout.part_bytes(Part.WEIGHTS))
    if computation.has_jury and units <= _SHORT_CLAIM_UNITS and units * size <= min(spare_bytes, _CACHE_MAX_BYTES):
        return units
    return min(STEPS_CHECKED, _KEPT_GRADIENTS_BYTES // size)


def gradient_bytes(attempt: StepGradient) -> memoryview:
    """Serialize a step's gradient as it is hashed and revealed to jurors."""
    return bytes_of(flatten(gradients_of(attempt.tensors)))


def pieces_of(layout: Layout, state: State) -> Iterator[memoryview]:
    """Yield a state's bytes in checkpoint format, copying a few MiB from the device at a time."""
    for part in STATE:
        yield from layout.pieces(state, part)


def rebuild(computation: Computation, checkpoints: Checkpoints, step: int) -> Generator[None, None, State]:
    """Replay from the nearest checkpoint and return the state after `step` steps. Yields between steps."""
    layout = computation.layout
    start = checkpoints.nearest(step)
    if start is None:
        current_step = computation.order.first_step
        state = computation.new_first()
    else:
        stored_parts = _split(computation, checkpoints.read(start))
        current_step = start
        state = {name: tensor for part in STATE for name, tensor in layout.read(part, stored_parts.pop(part)).items()}
    with computation.graphed(step - current_step):
        while current_step < step:
            state = computation.update(
                state, computation.attempt(state, current_step).tensors, current_step, inplace=True
            )
            current_step += 1
            yield
    return state


def _split(computation: Computation, data: memoryview) -> dict[Part, memoryview]:
    parts = {}
    for part in STATE:
        size = computation.layout.part_bytes(part)
        parts[part] = data[:size]
        data = data[size:]
    return parts


class Replay:
    """Reconstructs and proves the states that `leaves` commit to. `digests` correspond to `leaves[1:]`."""

    def __init__(
        self,
        computation: Computation,
        checkpoints: Checkpoints,
        leaves: Sequence[bytes],
        digests: Sequence[StepDigest],
        kept_gradients: Mapping[int, memoryview],
    ) -> None:
        self._kept_gradients = kept_gradients
        self._digests = digests
        self._computation = computation
        self._checkpoints = checkpoints
        self._leaves = leaves
        self._first = computation.order.first_step
        self._tree = Tree(leaves)
        self._hashes: BoundedDict[int, PartHashes] = BoundedDict(4 * REBUILT_KEPT)
        self._openings: BoundedDict[tuple[int, Part, bytes], Buffer] = BoundedDict(_CACHE_MAX_ENTRIES)
        self.replayed = 0
        """The number of steps recomputed so far."""

    @property
    def root(self) -> bytes:
        """The Merkle root over all leaves."""
        return self._tree.root

    def units_after_checkpoints(self) -> tuple[int, ...]:
        """Return the units, numbered from 1, that begin with a stored state."""
        units = (step - self._first + 1 for step in self._checkpoints.steps())
        return tuple(unit for unit in units if unit < len(self._leaves))

    def show(self, step: int, parts: Collection[Part], slices: bytes = b"") -> Generator[None, None, ShownState]:
        """Reveal parts of the state after `step` steps, whole or as `slices`, with a Merkle proof.

        Yields between replayed steps. A large whole part is a view of the scratch file, valid until the next call.
        Raises RemoteError if the state or slices do not exist, and DeviceFailed if the replay does not reproduce the
        claimed state.
        """
        if not 0 <= step - self._first < len(self._leaves):
            raise RemoteError(f"there is no checkpoint after step {step}")
        openings: dict[Part, bytes | memoryview] = {}
        if Part.SIDES in parts:
            openings[Part.SIDES] = yield from self._opening(step, Part.SIDES, b"")
        hashes = self._hashes.get(step) or (yield from self._check(step))
        if Part.GRADIENT in parts:
            openings[Part.GRADIENT] = yield from self._opening(step, Part.GRADIENT, slices)
        for part in (part for part in parts if part in STATE):
            if slices:
                openings[part] = yield from self._opening(step, part, slices)
            else:
                view = (yield from self._stored_parts(step))[part]
                openings[part] = view if len(view) > PIECE_BYTES else bytes(view)
        return ShownState(openings, hashes, self._tree.proof(step - self._first))

    def _check(self, step: int) -> Generator[None, None, PartHashes]:
        stored_parts = yield from self._stored_parts(step)
        hashes = PartHashes(*(part_hash(stored_parts[part], blake3.AUTO) for part in STATE))
        if step > self._first:
            digest = self._digests[step - self._first - 1]
            hashes = hashes._replace(gradient=digest.gradient, loss=digest.loss)
        if leaf_hash(hashes) != self._leaves[step - self._first]:
            raise DeviceFailed(f"replay does not reproduce the checkpoint after step {step}")
        self._hashes[step] = hashes
        return hashes

    def _opening(self, step: int, part: Part, slices: bytes) -> Generator[None, None, Buffer]:
        opening = self._openings.get((step, part, slices))
        if opening is None:
            if part not in STATE and step == self._first:
                opening = b""
            elif part is Part.SIDES and not self._computation.has_edges:
                opening = SideRecorder().encoded()  # what a replay would record
            elif part is not Part.SIDES:
                data = (
                    (yield from self._stored_parts(step))[part] if part in STATE else (yield from self._gradient(step))
                )
                opening = (yield from open_slices(data, slices, self._slice_values(data))) if slices else data
            else:
                opening = self._computation.sides((yield from self.state(step - 1)), step - 1)
            self._openings[step, part, slices] = opening
            while len(self._openings) > 1 and sum(map(len, self._openings.values())) > _CACHE_MAX_BYTES:
                self._openings.popitem()
        return opening

    def _gradient(self, step: int) -> Generator[None, None, memoryview]:
        """Return the bytes of the gradient that produced the state after `step` steps."""
        if (cached_gradient := self._openings.get((step, Part.GRADIENT, b""))) is not None:
            return memoryview(cached_gradient)
        if (data := self._kept_gradients.get(step)) is None:
            state = yield from self.state(step - 1)
            self.replayed += 1
            data = gradient_bytes(self._computation.attempt(state, step - 1))
        if part_hash(data, blake3.AUTO) != self._digests[step - self._first - 1].gradient:
            raise DeviceFailed(f"replay does not reproduce the gradient of step {step - 1}")
        return data

    def _slice_values(self, data: memoryview) -> Words | None:
        """Hash the slices on the device, or return None if it has no kernel. NumPy takes four seconds per GB."""
        device = self._computation.device
        kernels = kernels_for(device)
        if kernels is None:
            return None
        values: Words = kernels.subtree_values(aligned_copy(np.frombuffer(data, np.uint8), device)).cpu().numpy()
        return values

    def _stored_parts(self, step: int) -> Generator[None, None, dict[Part, memoryview]]:
        """Return a state's parts from the scratch file, rebuilding and storing the state if necessary."""
        if self._checkpoints.nearest(step) != step:
            state = yield from self.state(step)
            self._checkpoints.add_rebuilt(step, lambda: pieces_of(self._computation.layout, state))
        return _split(self._computation, self._checkpoints.read(step))

    def state(self, step: int) -> Generator[None, None, State]:
        """Rebuild the state after `step` steps on the device."""
        self.replayed += step - (self._checkpoints.nearest(step) or self._first)
        return (yield from rebuild(self._computation, self._checkpoints, step))
