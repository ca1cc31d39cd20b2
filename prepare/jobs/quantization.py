"""Lists the frozen weights that nodes hold quantized: those that they round to NF4, and those that are stored so."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from msgspec import UNSET, structs
from torch import Tensor, nn

from ...executor.limits import NF4_BLOCK
from ...executor.program.document import decode_document, encode_document
from ..capture.capture import CapturedTraining
from ..capture.fused_layers import is_experts
from .hub_weights import quantized_source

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


def nf4_experts(model: nn.Module) -> list[tuple[nn.Module, str]]:
    """Return the stacks of experts that nodes can round to NF4, each as its module and its name there."""
    return [
        (module, name)
        for module in model.modules()
        if is_experts(module) and not module.get_parameter("down_proj").shape[1:].numel() % NF4_BLOCK
        for name, weight in module.named_parameters(recurse=False)
        if weight.dim() == 3 and quantized_source(weight) is None
    ]


def mark_nf4(weight: Tensor) -> None:
    """Mark a frozen weight for quantization on the nodes. Its local values are not changed."""
    setattr(weight, _NF4, True)


def nf4_record(model: nn.Module, precision: str) -> dict[str, Any] | None:
    """Return the fields of an adapter's `BaseQuantization`, or None if no weight of the model is marked."""
    ranks = {weight.dim() for weight in model.parameters() if hasattr(weight, _NF4)}
    record: dict[str, Any] = {"quantize": "nf4", "precision": precision}
    return record | ({"experts": True} if 3 in ranks else {}) if ranks else None


def with_quantization(captured: CapturedTraining) -> CapturedTraining:
    """Return the capture with its quantized weights listed in its document."""
    parameters = captured.parameters
    marked_names = {name for name, parameter in parameters.items() if hasattr(parameter, _NF4)}
    sources = {name: source for name, parameter in parameters.items() if (source := quantized_source(parameter))}
    if not marked_names and not sources:
        return captured
    document = decode_document(captured.document)
    nf4 = tuple(name for name in document.names("fixed") if name in marked_names)
    encodings = {name: sources[name].encoding for name in document.names("fixed") if name in sources}
    document = structs.replace(document, nf4=nf4 or UNSET, quantized=encodings or UNSET)
    return replace(captured, document=encode_document(document))
