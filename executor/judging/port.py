"""All that judging knows of a training: pure functions of states, whoever computes them.

A state is named tensors: weights `w.*`, first moments `m.*`, second moments `v.*` (none for SGD), buffers `b.*`.
The gradient of a step is `g.*`.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Protocol

from msgspec import UnsetType
from torch import Tensor

from ...protocol.tree import Part, PartHashes
from ...protocol.units import Precision
from ..optimizers.base import GroupStep
from ..program.variants import Variant

State = Mapping[str, Tensor]


class Optimizer(Protocol):
    """All parameter groups at one step. Tensors are named without their prefix."""

    @property
    def step(self) -> int: ...

    def of(self, name: str) -> GroupStep:
        """The group of a trained tensor. Tensors of one group get equal, hashable objects."""


class OrderPort(Protocol):
    """Unit `n` is the step from leaf `n - 1` to leaf `n`."""

    @property
    def units(self) -> int: ...
    @property
    def first_step(self) -> int:
        """Steps of the training that are done at leaf 0."""

    @property
    def also_deliver(self) -> object:
        """Truthy if the result holds the optimizer state too."""

    @property
    def reference_entries(self) -> int | UnsetType:
        """See `protocol/dead_steps.py`."""


class LayoutPort(Protocol):
    """States as bytes."""

    def read(self, part: Part, data: bytes | memoryview) -> State:
        """One part from a stranger's bytes. Raises RemoteError."""

    def hashes(self, state: State) -> PartHashes:
        """What a leaf covers."""


class TrainingPort(Protocol):
    """The steps of an order on this machine. Steps are numbered from 0."""

    def new_first(self) -> State:
        """The state that the order begins with. Only the caller keeps it in memory."""

    @property
    def layout(self) -> LayoutPort: ...

    @property
    def precision(self) -> Precision: ...

    def variant(self, name: Variant) -> TrainingPort:
        """The same steps of a bf16 order, computed in another way: see `program.variants`."""

    @property
    def edged(self) -> bool:
        """Whether rounding may decide on which side of an edge a number falls: see `program.edges`."""

    def sides(self, state: State, step: int, *, cautious: bool = False) -> bytes:
        """On which sides they fall here. Raises OrderAtFault. `cautious`: only those that any worker would tell of."""

    def taking(self, sides: bytes) -> TrainingPort:
        """The same for one step, in which they fall as they did elsewhere. Raises RemoteError."""

    def sway(self, state: State, step: int) -> None:
        """Find out, while operands are shaken, which numbers `taking` may take. Raises OrderAtFault."""

    def gradient(self, state: State, step: int) -> State:
        """Gradients `g.*` of `step`, and buffers `b.*` after it; needs no moments. Raises OrderAtFault."""

    def probes(self, state: State, step: int, keys: Sequence[bytes]) -> tuple[bytes, ...]:
        """See `protocol/probe.py`; needs no moments. Raises OrderAtFault."""

    def has_no_items(self, state: State, step: int) -> bool:
        """Whether the loss of `step` is a mean of nothing, so that the data leaves it no gradient. Raises
        OrderAtFault."""

    def update(self, state: State, gradient: State, step: int) -> State:
        """The state after `step`. Raises OrderAtFault."""

    def optimizer(self, step: int) -> Optimizer: ...

    def deliver(self, state: State) -> bytes:
        """The blob of weights that a worker hands over at `state`."""


class Batches(Protocol):
    """The batches of an order of predictions on this machine, numbered from 0."""

    @property
    def precision(self) -> Precision: ...

    def variant(self, name: Variant) -> Batches:
        """The same batches of a bf16 order, computed in another way."""

    def outputs(self, batch: int) -> Tensor:
        """One row for each example. Raises OrderAtFault."""
