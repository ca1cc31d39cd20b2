"""Selects the layers of a model that get a LoRA adapter or are quantized."""

from __future__ import annotations

from typing import Any

from torch import nn
from transformers.pytorch_utils import Conv1D

from ...executor.families import find_family
from ...protocol.errors import LocalError
from ..capture.fused_layers import is_experts
from ..spec.finetune import ALL_LINEAR


def lora_targets(model: Any, targets: tuple[str, ...]) -> str | list[str]:
    """Return the value of PEFT's `target_modules`.

    Raises LocalError. By default PEFT would also adapt vision and audio towers, which text never trains, and all
    experts, whose weights it would copy in each step. For such models the layers are listed explicitly.
    """
    modules = text_modules(model)
    needs_full_names = _is_multimodal(model) or any(map(is_experts, modules.values()))
    layer_names = targeted_layers(model, targets)
    if needs_full_names or find_family(model.config.model_type).excluded_targets:
        return layer_names
    return ALL_LINEAR if targets == (ALL_LINEAR,) else list(targets)


def targeted_layers(model: Any, targets: tuple[str, ...]) -> list[str]:
    """Return the full names of the layers that match `targets`. Raises LocalError if a target matches nothing."""
    modules = text_modules(model)
    excluded_targets = find_family(model.config.model_type).excluded_targets
    linear = [
        name
        for name, module in modules.items()
        if isinstance(module, nn.Linear | Conv1D) and not name.endswith(excluded_targets)
    ]
    if targets == (ALL_LINEAR,):
        return [name for name in linear if modules[name] is not model.get_output_embeddings()]
    layer_names = []
    for target in targets:  # PEFT only checks that at least one target matches.
        if not (names := [name for name in modules if f".{name}".endswith(f".{target}")]):
            fix = f"{ALL_LINEAR}, or some of {', '.join(sorted({name.rpartition('.')[2] for name in linear}))}"
            raise LocalError(f"the model has no module {target!r}", field="target_modules", fix=fix)
        layer_names += names
    return layer_names


def text_modules(model: Any) -> dict[str, nn.Module]:
    """Return the modules of the text model by name, excluding vision and audio towers."""
    multimodal = _is_multimodal(model)
    text_parts = {*model.get_decoder().modules(), model.get_output_embeddings()} if multimodal else set(model.modules())
    return {name: module for name, module in model.named_modules() if module in text_parts}


def _is_multimodal(model: Any) -> bool:
    return model.config.get_text_config() is not model.config
