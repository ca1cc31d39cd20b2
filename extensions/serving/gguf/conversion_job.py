"""What a node and its converter tell each other. The converter starts faster without the node's side of it."""

from __future__ import annotations

from typing import Literal

import msgspec

from ....protocol.messages.fields import Count, UInt53
from ....protocol.messages.hosting import LoraAdapter
from ....protocol.units import Precision
from .location import K_QUANTS

SERVED_QUANTISATIONS = ("Q8_0", *K_QUANTS)  # from the most accurate to the smallest


class ConversionJob(msgspec.Struct, frozen=True):
    """One step of a conversion.

    "plan" writes only the model's GGUF header, "adapter" the GGUF adapter, and "model" the whole model. The input files
    are the shards, only for "model", and then the weights of `adapter` if there is one.
    """

    step: Literal["plan", "adapter", "model"]
    shards: tuple[tuple[bytes, int], ...]  # the header and the size of each safetensors file
    adapter: LoraAdapter | None = None
    label: str = ""  # the name inside a converted adapter
    quantisation: str = SERVED_QUANTISATIONS[0]
    nf4: Precision | None = None
    omits_bos: bool = False  # see `ChatSettings`
    nf4_experts: bool = False


class ChatSettings(msgspec.Struct, frozen=True):
    """What a model's process needs besides its files. An empty `template` stands for that of the GGUF file."""

    template: str = ""
    stop_tokens: tuple[Count, ...] = ()
    omits_bos: bool = False
    """The template writes no BOS token, so the file must not make llama.cpp add one as the tokenizer would."""
    lacks_template: bool = False  # The model can then be served only with an adapter that brings one.


class ConversionReport(msgspec.Struct, frozen=True):
    """The outcome of a step. Only "plan" reports sizes, and "model" reports nothing but an error."""

    sizes: tuple[UInt53, ...] = ()  # of the file in each of SERVED_QUANTISATIONS
    chat: ChatSettings = ChatSettings()
    merges_adapter: bool = False  # a part of the adapter must be merged, so the converted model is private
    error: tuple[str, str, str] | None = None  # the message, field and fix of a LocalError
    needs_gguf_file: bool = False  # that error is a NeedsGgufFile
