"""Makes a node compute invalid results for its owner's decoy jobs, to expose jurors who approve without verifying.

Before a decoy is announced, its order's hash is written as a marker file in the node's folder. All other jobs are
computed correctly.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractAsyncContextManager, contextmanager, suppress
from pathlib import Path

from msgspec import UNSET
from msgspec.structs import replace

from ..executor.compute import NodeCompute
from ..executor.slot_set import SlotSet
from ..protocol.errors import RemoteError
from ..protocol.order import TrainOrder, decode_order, encode_order, order_hash
from ..protocol.ports.compute import Models, Order, WorkSession

FOLDER = "decoys"


class DecoyCompute(NodeCompute):
    """A compute adapter that falsifies the orders that are marked as decoys in the node's `folder`."""

    def __init__(self, slots: SlotSet, models: Models | None, folder: Path) -> None:
        super().__init__(slots, models)
        self._folder = folder

    def work(self, order: Order) -> AbstractAsyncContextManager[WorkSession]:
        """Open a work session, with a falsified order if it is a decoy."""
        return super().work(falsify_order(order) if is_marked(self._folder, order.encoded) else order)


def falsify_order(order: Order) -> Order:
    """Return the order with half its learning rate.

    The resulting training states look plausible, but no step matches the original order.
    """
    decoded = decode_order(order.encoded)
    assert isinstance(decoded, TrainOrder), "only trainings are ordered as decoys"
    changed = replace(decoded, learning_rate_nano=decoded.learning_rate_nano // 2 or 2, optimizer_table=UNSET)
    return Order(encode_order(changed), order.blobs, placement=order.placement, mode=order.mode)


def _marker_name(encoded: bytes) -> str:
    """Return the name of an order's marker file, which is the same for all instalments of a training job."""
    with suppress(RemoteError):
        if isinstance(decoded := decode_order(encoded), TrainOrder):
            encoded = encode_order(replace(decoded, first_step=0, first_state=decoded.program, reference_entries=UNSET))
    return order_hash(encoded).hex()


def is_marked(folder: Path, encoded: bytes) -> bool:
    """Return whether an order is marked as a decoy in the node's `folder`."""
    return (folder / FOLDER / _marker_name(encoded)).exists()


@contextmanager
def marked_as_decoy(folder: Path, encoded: bytes) -> Iterator[None]:
    """Mark an order as a decoy in the node's `folder` while the context is open."""
    marker = folder / FOLDER / _marker_name(encoded)
    marker.parent.mkdir(parents=True, exist_ok=True)
    marker.touch()
    try:
        yield
    finally:
        marker.unlink()
