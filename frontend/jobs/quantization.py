"""Which frozen weights nodes keep in NF4. The buyer only names them: each node quantizes them for itself."""

from __future__ import annotations

from dataclasses import replace

import msgspec
from torch import Tensor

from ...executor.program.document import decode_document, encode_document
from ..capture.capture import CapturedTraining

_NF4 = "_cyxnode_nf4"  # attribute of a parameter


def mark_nf4(weight: Tensor) -> None:
    """Have nodes quantize a frozen weight. Its numbers on this machine stay as they are."""
    setattr(weight, _NF4, True)


def with_quantization(captured: CapturedTraining) -> CapturedTraining:
    """With the marked weights named in its document."""
    marked = {name for name, parameter in captured.parameters.items() if hasattr(parameter, _NF4)}
    if not marked:
        return captured
    document = decode_document(captured.document)
    names = tuple(name for name in document.names("fixed") if name in marked)
    return replace(captured, document=encode_document(msgspec.structs.replace(document, nf4=names or msgspec.UNSET)))
