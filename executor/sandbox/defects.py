"""Keeps jobs and jurors away from the operators that failed a GPU's start-up test."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from ...protocol.errors import DeviceFailed
from ...protocol.order import ProgramOrder, decode_order
from ...protocol.ports.compute import Order


@dataclass(frozen=True, slots=True)
class Defect:
    """A failed start-up test. It affects the orders of one precision that use the tested operator."""

    precision: str
    operator: str  # a part of the operator's name; empty for all operators
    problem: str
    passes_in_plain_mode: bool


def why_plain_mode(order: Order, defects: Sequence[Defect]) -> str:
    """Return why the order needs the plain mode, or an empty string. Raises DeviceFailed if no mode avoids a defect."""
    # Only a worker process parses untrusted graphs.
    from ..data.mapped import bytes_of
    from ..program.document import decode_document

    if not defects or not isinstance(decoded := decode_order(order.encoded), ProgramOrder):
        return ""
    document = decode_document(bytes_of(order.blobs[decoded.program]))
    graphs = document.training or document.evaluation, *(document.other_shapes or ())
    operations = {node.operation for graph in graphs for node in graph.nodes}
    reason = ""
    for defect in defects:
        if defect.precision == decoded.precision and any(defect.operator in name for name in operations):
            reason = f"this GPU failed a start-up test: {defect.problem}"
            if not defect.passes_in_plain_mode:
                raise DeviceFailed(reason)
    return reason
