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
    multimodal = model.config.get_text_config() is not model.config
    writing = {*model.get_decoder().modules(), model.get_output_embeddings()} if multimodal else set(model.modules())
    modules = {name: one for name, one in model.named_modules() if one in writing}
    linear = [name for name, one in modules.items() if isinstance(one, nn.Linear | Conv1D)]
    spelled_out = multimodal or any(map(is_experts, modules.values()))
    if targets == (ALL_LINEAR,):
        head = model.get_output_embeddings()
        return [name for name in linear if modules[name] is not head] if spelled_out else ALL_LINEAR
    found = []
    for target in targets:  # PEFT is content if any one matches
        if not (names := [name for name in modules if f".{name}".endswith(f".{target}")]):
            fix = f"{ALL_LINEAR}, or some of {', '.join(sorted({name.rpartition('.')[2] for name in linear}))}"
            raise LocalError(f"the model has no module {target!r}", field="target_modules", fix=fix)
        found += names
    return found if spelled_out else list(targets)
