"""Which layers of a model get an adapter."""

from __future__ import annotations

from typing import Any

from torch import nn
from transformers.pytorch_utils import Conv1D

from ...protocol.errors import LocalError
from ..jobs.fused_layers import is_experts
from .settings import ALL_LINEAR


def lora_targets(model: Any, targets: tuple[str, ...]) -> str | list[str]:
    """`target_modules` for PEFT. Raises LocalError.

    Left to itself, PEFT would also adapt the vision and audio towers, which text never trains, and all experts, whose
    weights it would copy in each step. For such models the layers are named one by one.
    """
    modules = text_modules(model)
    spelled_out = _is_multimodal(model) or any(map(is_experts, modules.values()))
    found = targeted_layers(model, targets)
    return found if spelled_out else ALL_LINEAR if targets == (ALL_LINEAR,) else list(targets)


def targeted_layers(model: Any, targets: tuple[str, ...]) -> list[str]:
    """The full names of those that `targets` stand for. Raises LocalError."""
    modules = text_modules(model)
    linear = [name for name, one in modules.items() if isinstance(one, nn.Linear | Conv1D)]
    if targets == (ALL_LINEAR,):
        return [name for name in linear if modules[name] is not model.get_output_embeddings()]
    found = []
    for target in targets:  # PEFT is content if any one matches
        if not (names := [name for name in modules if f".{name}".endswith(f".{target}")]):
            fix = f"{ALL_LINEAR}, or some of {', '.join(sorted({name.rpartition('.')[2] for name in linear}))}"
            raise LocalError(f"the model has no module {target!r}", field="target_modules", fix=fix)
        found += names
    return found


def text_modules(model: Any) -> dict[str, nn.Module]:
    """Those that text passes through, by name."""
    multimodal = _is_multimodal(model)
    writing = {*model.get_decoder().modules(), model.get_output_embeddings()} if multimodal else set(model.modules())
    return {name: one for name, one in model.named_modules() if one in writing}


def _is_multimodal(model: Any) -> bool:
    return model.config.get_text_config() is not model.config


def nf4_layers(model: Any) -> list[nn.Linear]:
    """The layers that transformers gives to bitsandbytes, so that the adapter meets the same weights there."""
    from transformers.quantizers.base import HfQuantizer
    from transformers.quantizers.quantizers_utils import should_convert_module

    kept = HfQuantizer.get_modules_to_not_convert(model, keep_in_fp32_modules=model._keep_in_fp32_modules)
    return [one for name, one in model.named_modules() if type(one) is nn.Linear and should_convert_module(name, kept)]
