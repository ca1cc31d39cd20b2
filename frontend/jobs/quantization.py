"""Marks the frozen weights that nodes store in NF4. The buyer only lists them, and each node quantizes them."""

from __future__ import annotations

from dataclasses import replace

import msgspec
from torch import Tensor

from ...executor.program.document import decode_document, encode_document
from ..capture.capture import CapturedTraining

_NF4 = "_cyxnode_nf4"  # The attribute that marks a parameter.


def mark_nf4(weight: Tensor) -> None:
    """Mark a frozen weight for quantization on the nodes. Its local values are not changed."""
    setattr(weight, _NF4, True)


def with_quantization(captured: CapturedTraining) -> CapturedTraining:
    """Return the capture with the marked weights listed in its document."""
    marked_names = {name for name, parameter in captured.parameters.items() if hasattr(parameter, _NF4)}
    if not marked_names:
        return captured
    document = decode_document(captured.document)
    names = tuple(name for name in document.names("fixed") if name in marked_names)
    return replace(captured, document=encode_document(msgspec.structs.replace(document, nf4=names or msgspec.UNSET)))
