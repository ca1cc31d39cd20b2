"""A node that works falsely at what its owner orders from it, and at nothing else: who signs that has not looked.

Which orders these are is written in a folder beside its journal, by their hashes, before they are announced.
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
    """`folder` is the node's."""

    def __init__(self, slots: SlotSet, models: Models | None, folder: Path) -> None:
        super().__init__(slots, models)
        self._folder = folder

    def work(self, order: Order) -> AbstractAsyncContextManager[WorkSession]:
        """See the port."""
        return super().work(spoiled(order) if is_marked(self._folder, order.encoded) else order)


def spoiled(order: Order) -> Order:
    """With half of its learning rate: the states are real ones, and no step follows from the one before."""
    asked = decode_order(order.encoded)
    assert isinstance(asked, TrainOrder), "only trainings are ordered as decoys"
    changed = replace(asked, learning_rate_nano=asked.learning_rate_nano // 2 or 2, optimizer_table=UNSET)
    return Order(encode_order(changed), order.blobs, placement=order.placement)


def _name(encoded: bytes) -> str:
    """The same for every instalment of a training."""
    with suppress(RemoteError):
        if isinstance(asked := decode_order(encoded), TrainOrder):
            encoded = encode_order(replace(asked, first_step=0, first_state=asked.program, reference_entries=UNSET))
    return order_hash(encoded).hex()


def is_marked(folder: Path, encoded: bytes) -> bool:
    """Whether an order is a decoy of the node with this folder."""
    return (folder / FOLDER / _name(encoded)).exists()


@contextmanager
def marked_as_decoy(folder: Path, encoded: bytes) -> Iterator[None]:
    """While the context is open, the node with this folder works falsely at this order."""
    mark = folder / FOLDER / _name(encoded)
    mark.parent.mkdir(parents=True, exist_ok=True)
    mark.touch()
    try:
        yield
    finally:
        mark.unlink()
