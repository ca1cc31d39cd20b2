"""Reads a model's `config.json` as the architecture that the family table names for it.

This needs no optional package, so that any buyer learns before a fine-tuning whether its result can be converted.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

import msgspec

from ....executor.data.quantized import BadQuantization, Quantization, read_quantization
from ....executor.families import FAMILIES, find_family
from ....protocol.errors import LocalError
from . import families, hybrids
from .architecture import Architecture
from .encoder import EncoderShape, read_encoder
from .errors import NeedsGgufFile
from .folder import POOLING_FOLDER, read_json

_CLASSES: tuple[type[Architecture], ...] = (
    Architecture, families.Gemma2, families.Gemma3, families.Gemma4, families.GptOss, families.Granite,
    families.Ministral3, families.MuseGlimmer, families.Olmo2, families.Phi3, families.Qwen2, families.Qwen3,
    families.Qwen3Moe, families.Qwen35, families.Qwen35Moe, families.SmolLm3, hybrids.GraniteHybrid, hybrids.Lfm2,
    hybrids.NemotronH,
)  # fmt: skip
_ARCHITECTURES = {architecture.NAME: architecture for architecture in _CLASSES}
_ENCODERS = ("bert", "xlm-roberta")


class _ModelType(msgspec.Struct, frozen=True):
    model_type: str = ""


def stored_quantization(folder: Path) -> Quantization | None:
    """Return how the weights in `folder` are quantized, if they are. Raises LocalError for an unsupported format."""
    try:
        return read_quantization(read_json(folder, "config.json", dict[str, Any]))
    except BadQuantization as error:
        raise NeedsGgufFile(error.message, field="from", fix="use the original, or a GGUF file") from None


def read_architecture(folder: Path) -> Architecture | EncoderShape:
    """Read the configuration of the text model in `folder`. Raises LocalError if it cannot be converted."""
    name = read_json(folder, "config.json", _ModelType).model_type
    config = read_json(folder, "config.json", dict[str, Any])
    if name in _ENCODERS:
        return read_encoder(folder)
    if (folder / POOLING_FOLDER / "config.json").exists():
        problem = f"it is an embedding model, and only those of the families {' and '.join(_ENCODERS)} are converted"
        raise NeedsGgufFile(problem, field="from", fix="use a GGUF file")
    stored_quantization(folder)
    family = find_family(name)
    if name != family.model_type and isinstance(config.get("text_config"), dict):
        config = {"model_type": family.model_type} | config["text_config"]
        name = str(config["model_type"])
        family = find_family(name)
    if not family.gguf or name != family.model_type:
        model_types = [*(row.model_type for row in FAMILIES if row.gguf), *_ENCODERS]
        fix = f"use one of the families {', '.join(model_types)}, or a GGUF file"
        raise NeedsGgufFile(f"its architecture {name[:40]!r} is not supported", field="from", fix=fix)
    try:
        architecture = _ARCHITECTURES[family.gguf].from_config(config)
    except (msgspec.ValidationError, RecursionError) as error:
        problem = f"config.json does not belong to a language model: {error}"
        raise LocalError(problem, field="from", fix="use another model") from None
    architecture.check()
    return architecture
