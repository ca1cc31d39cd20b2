"""The names of an adapter's files, and what it records besides PEFT's configuration. It does not import torch."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import Literal

CONFIG = "adapter_config.json"
WEIGHTS = "adapter_model.safetensors"
TEMPLATE = "chat_template.jinja"
LIMITATIONS_FILE = "limitations.json"
TRAINED_FILE = "trained_prompts.json"
ORIGIN_FILE = "origin.json"
BASE_FILES = "base_files.json"


# These extra keys of an adapter's configuration carry the chat template and the `BaseQuantization` to its folder.
TEMPLATE_KEY = "chat_template"
QUANTIZATION_KEY = "base_quantization"
QUANTIZATION_FILE = "base_quantization.json"


@dataclass(frozen=True, slots=True)
class BaseQuantization:
    """Records how an adapter's base model was quantized in training. PEFT's configuration has no such field."""

    quantize: Literal["nf4"]
    precision: Literal["float32", "bf16"]
    experts: bool = False  # Whether the experts were rounded too, and not only the linear layers.


@dataclass(frozen=True, slots=True)
class Limitations:
    """Records why a later step does not work with an adapter. A step that works has an empty text."""

    gguf: str = ""  # Any conversion to GGUF, and therefore also serving and chatting.
    chat: str = ""  # Serving by a node that is given only the adapter.


def default_run_name(base_model: str) -> str:
    return f"{Path(base_model).name}-finetune"
