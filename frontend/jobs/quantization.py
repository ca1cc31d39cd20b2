"""Marks the frozen weights that nodes store in NF4. The buyer only lists them, and each node quantizes them."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import msgspec
from torch import Tensor, nn

from ...executor.program.document import decode_document, encode_document
from ..capture.capture import CapturedTraining

_NF4 = "_cyxnode_nf4"  # The attribute that marks a parameter.


def nf4_layers(model: Any) -> list[nn.Linear]:
    """Return the layers that Transformers quantizes with bitsandbytes, so an adapter sees the same weights there."""
    from transformers.quantizers.base import HfQuantizer
    from transformers.quantizers.quantizers_utils import should_convert_module

    excluded_names = HfQuantizer.get_modules_to_not_convert(model, keep_in_fp32_modules=model._keep_in_fp32_modules)
    return [
        module
        for name, module in model.named_modules()
        if type(module) is nn.Linear and should_convert_module(name, excluded_names)
    ]


def mark_nf4(weight: Tensor) -> None:
    """Mark a frozen weight for quantization on the nodes. Its local values are not changed."""
    setattr(weight, _NF4, True)


def has_nf4(model: nn.Module) -> bool:
    """Return whether any weight of the model is marked."""
    return any(hasattr(weight, _NF4) for weight in model.parameters())


def with_quantization(captured: CapturedTraining) -> CapturedTraining:
    """Return the capture with the marked weights listed in its document."""
    marked_names = {name for name, parameter in captured.parameters.items() if hasattr(parameter, _NF4)}
    if not marked_names:
        return captured
    document = decode_document(captured.document)
    names = tuple(name for name in document.names("fixed") if name in marked_names)
    return replace(captured, document=encode_document(msgspec.structs.replace(document, nf4=names or msgspec.UNSET)))
