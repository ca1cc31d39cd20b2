"""Opens any state of a finished job for jurors: from a checkpoint, or replayed from the nearest one before it.

A replayed state is stored, so the other jurors get it at no further cost. A gradient is computed again from the state
before it, unless the trainer has kept it. Nothing stays in the device's memory.
"""

from __future__ import annotations

from collections.abc import Collection, Generator, Iterator, Mapping, Sequence

import numpy as np
from blake3 import blake3

from ...protocol.bounded_dict import BoundedDict
from ...protocol.errors import ExecutionFailed, RemoteError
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

_OPENINGS_KEPT, _OPENINGS_KEPT_BYTES = 64, 512 * 1024**2  # of slices, gradients and activation masks
_KEPT_GRADIENTS_BYTES = 64 * 1024**2


def gradients_to_keep(computation: Computation) -> int:
    """How many of an instalment's last gradients are worth keeping in memory instead of replaying them.

    Every jury gets the last one, and the jury of a very short claim gets all. A GPU would have to wait for the copy.
    """
    if computation.device.type != "cpu":
        return 0
    return min(STEPS_CHECKED, _KEPT_GRADIENTS_BYTES // max(1, computation.layout.part_bytes(Part.WEIGHTS)))


def gradient_bytes(attempt: StepGradient) -> memoryview:
    """A step's gradient in the form that is hashed and shown to jurors."""
    return bytes_of(flatten(gradients_of(attempt.tensors)))


def pieces_of(layout: Layout, state: State) -> Iterator[memoryview]:
    """The bytes of a state as a checkpoint holds them. They leave the device a few MiB at a time."""
    for part in STATE:
        yield from layout.pieces(state, part)


def rebuild(computation: Computation, checkpoints: Checkpoints, step: int) -> Generator[None, None, State]:
    """The state after `step` steps, on the device, from the nearest stored one. Yields between steps."""
    layout = computation.layout
    start = checkpoints.nearest(step)
    if start is None:
        at = computation.order.first_step
        state = computation.new_first()
    else:
        stored = _split(computation, checkpoints.read(start))
        at = start
        state = {name: one for part in STATE for name, one in layout.read(part, stored.pop(part)).items()}
    with computation.graphed(step - at):
        while at < step:
            state = computation.update(state, computation.attempt(state, at).tensors, at, inplace=True)
            at += 1
            yield
    return state


def _split(computation: Computation, data: memoryview) -> dict[Part, memoryview]:
    parts = {}
    for part in STATE:
        size = computation.layout.part_bytes(part)
        parts[part], data = data[:size], data[size:]
    return parts


class Replay:
    """The states behind `leaves`, of which `checkpoints` holds some. `digests` belong to the leaves after the first."""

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
        self._openings: BoundedDict[tuple[int, Part, bytes], Buffer] = BoundedDict(_OPENINGS_KEPT)
        self.replayed = 0
        """Steps that were computed again."""

    @property
    def root(self) -> bytes:
        """The Merkle root over all leaves."""
        return self._tree.root

    def show(self, step: int, parts: Collection[Part], slices: bytes = b"") -> Generator[None, None, ShownState]:
        """Some parts of the state after `step` steps, whole or as an opening of `slices`. Yields between steps.

        A large whole part is a view of the scratch file, and holds until the next call. Raises RemoteError for a state
        or slices that do not exist, and ExecutionFailed when the state does not come out as it was claimed.
        """
        if not 0 <= step - self._first < len(self._leaves):
            raise RemoteError(f"there is no checkpoint after step {step}")
        shown: dict[Part, bytes | memoryview] = {}
        if Part.SIDES in parts:
            shown[Part.SIDES] = yield from self._opening(step, Part.SIDES, b"")
        hashes = self._hashes.get(step) or (yield from self._check(step))
        if Part.GRADIENT in parts:
            shown[Part.GRADIENT] = yield from self._opening(step, Part.GRADIENT, slices)
        for part in (part for part in parts if part in STATE):
            if slices:
                shown[part] = yield from self._opening(step, part, slices)
            else:
                view = (yield from self._stored(step))[part]
                shown[part] = view if len(view) > PIECE_BYTES else bytes(view)
        return ShownState(shown, hashes, self._tree.proof(step - self._first))

    def _check(self, step: int) -> Generator[None, None, PartHashes]:
        stored = yield from self._stored(step)
        hashes = PartHashes(*(part_hash(stored[part], blake3.AUTO) for part in STATE))
        if step > self._first:
            digest = self._digests[step - self._first - 1]
            hashes = hashes._replace(gradient=digest.gradient, loss=digest.loss)
        if leaf_hash(hashes) != self._leaves[step - self._first]:
            raise ExecutionFailed(f"replay does not reproduce the checkpoint after step {step}")
        self._hashes[step] = hashes
        return hashes

    def _opening(self, step: int, part: Part, slices: bytes) -> Generator[None, None, Buffer]:
        opening = self._openings.get((step, part, slices))
        if opening is None:
            if part not in STATE and step == self._first:
                opening = b""
            elif part is Part.SIDES and not self._computation.edged:
                opening = SideRecorder().encoded()  # what a replay would record
            elif part is not Part.SIDES:
                data = (yield from self._stored(step))[part] if part in STATE else (yield from self._gradient(step))
                opening = (yield from open_slices(data, slices, self._slice_values(data))) if slices else data
            else:
                opening = self._computation.sides((yield from self.state(step - 1)), step - 1)
            self._openings[step, part, slices] = opening
            while len(self._openings) > 1 and sum(map(len, self._openings.values())) > _OPENINGS_KEPT_BYTES:
                self._openings.popitem(last=False)
        return opening

    def _gradient(self, step: int) -> Generator[None, None, memoryview]:
        """The bytes of the gradient that led to the state after `step` steps."""
        if (kept := self._openings.get((step, Part.GRADIENT, b""))) is not None:
            return memoryview(kept)
        if (data := self._kept_gradients.get(step)) is None:
            state = yield from self.state(step - 1)
            self.replayed += 1
            data = gradient_bytes(self._computation.attempt(state, step - 1))
        if part_hash(data, blake3.AUTO) != self._digests[step - self._first - 1].gradient:
            raise ExecutionFailed(f"replay does not reproduce the gradient of step {step - 1}")
        return data

    def _slice_values(self, data: memoryview) -> Words | None:
        """Where the device has a hash kernel; numpy takes four seconds a gigabyte."""
        device = self._computation.device
        kernels = kernels_for(device)
        if kernels is None:
            return None
        values: Words = kernels.subtree_values(aligned_copy(np.frombuffer(data, np.uint8), device)).cpu().numpy()
        return values

    def _stored(self, step: int) -> Generator[None, None, dict[Part, memoryview]]:
        """The parts of a state in the scratch file, where it is put if it is not there."""
        if self._checkpoints.nearest(step) != step:
            state = yield from self.state(step)
            self._checkpoints.add_rebuilt(step, lambda: pieces_of(self._computation.layout, state))
        return _split(self._computation, self._checkpoints.read(step))

    def state(self, step: int) -> Generator[None, None, State]:
        """The state after `step` steps, on the device."""
        self.replayed += step - (self._checkpoints.nearest(step) or self._first)
        return (yield from rebuild(self._computation, self._checkpoints, step))
