"""Reads the JSON files of a model's folder. They are untrusted, so they are decoded into typed, bounded fields."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated, TypeVar

import msgspec
from msgspec import Meta

from ....executor.limits import MODEL_TEXTS_MAX_BYTES
from ....protocol.errors import LocalError

Count = Annotated[int, Meta(ge=1, le=2**31)]
T = TypeVar("T")
CONVERTER_VERSION = b"1"  # increase it whenever the same folder converts to different bytes
POOLING_FOLDER = "1_Pooling"
GENERATION_CONFIG = "generation_config.json"
CONFIG_FILES = [
    "config.json",
    "tokenizer.json",
    "tokenizer_config.json",
    "chat_template.jinja",
    "modules.json",
    "sentence_bert_config.json",
    f"{POOLING_FOLDER}/config.json",
]


class Shape(msgspec.Struct, frozen=True):
    """The size settings that every model's `config.json` has."""

    model_type: str
    vocab_size: Count
    hidden_size: Count
    intermediate_size: Count
    num_hidden_layers: Annotated[int, Meta(ge=1, le=1_024)]
    num_attention_heads: Count


def read_json(folder: Path, name: str, kind: type[T]) -> T:
    """Decode one of the folder's JSON files as `kind`. Raises LocalError if it is missing, too large or invalid."""
    path = folder / name
    try:
        if path.stat().st_size > MODEL_TEXTS_MAX_BYTES:
            raise LocalError(
                f"{name} has more than {MODEL_TEXTS_MAX_BYTES} bytes", field="from", fix="use another model"
            )
        return msgspec.json.decode(path.read_bytes(), type=kind)
    except OSError as error:
        fix = "give a folder written by save_pretrained, with both the model and the tokenizer"
        raise LocalError(f"{path}: {error.strerror}", field="from", fix=fix) from None
    except (msgspec.DecodeError, RecursionError) as error:
        raise LocalError(
            f"{name} does not belong to a language model: {error}", field="from", fix="use another model"
        ) from None
