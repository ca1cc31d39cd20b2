"""Gives an adapter the tensor names of both classes on which its base model can be loaded. This needs no torch.

`AutoModelForCausalLM` loads only the text model of Qwen3.5, whose layers then have shorter names, and PEFT does not
translate them. The adapter's `target_modules` therefore also list the shorter names, and its file has each tensor
twice.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, TypeVar

T = TypeVar("T")
_PEFT_PREFIX = "base_model.model."


def text_name(name: str) -> str:
    """Return what the text model calls a layer or a tensor of the multimodal model."""
    return name.replace("model.language_model.", "model.", 1)


def with_aliases(tensors: Mapping[str, T], config: Mapping[str, Any]) -> dict[str, T]:
    """Add the text model's name of each tensor, if the PEFT configuration lists its layer by that name."""
    targets = config.get("target_modules")
    layers = set(targets) if isinstance(targets, list) else set()
    aliases = {
        text_name(name): tensor
        for name, tensor in tensors.items()
        if text_name(name).removeprefix(_PEFT_PREFIX).partition(".lora_")[0] in layers
    }
    return {**tensors, **aliases}


def aliases_of(names: Iterable[str]) -> set[str]:
    """Return the text model's names of those tensors that have another one in the multimodal model."""
    return {text_name(name) for name in names if text_name(name) != name}


def without_aliases(tensors: Mapping[str, T]) -> dict[str, T]:
    """Remove the second names that `with_aliases` has added."""
    aliases = aliases_of(tensors)
    return {name: tensor for name, tensor in tensors.items() if name not in aliases}
