"""The settings of a Llama-like model's `config.json` that llama.cpp needs. `families.py` has the variants."""

from __future__ import annotations

from math import pi
from typing import ClassVar, Literal

import msgspec
import numpy as np
from gguf import GGUFWriter, RopeScalingType
from numpy.typing import NDArray

from ...protocol.errors import LocalError
from .errors import NeedsGgufFile
from .folder import Count, Shape

Array = NDArray[np.float32]
ROPE_FREQUENCIES = "rope_freqs.weight"


class Rope(msgspec.Struct, frozen=True):
    """The rotary embedding, and how it is scaled to longer texts."""

    rope_type: str | None = None
    type: str | None = None  # what older files call it
    rope_theta: float | None = None
    partial_rotary_factor: float | None = None
    factor: float | None = None
    attention_factor: float | None = None
    original_max_position_embeddings: Count | None = None
    low_freq_factor: float = 1.0  # Llama 3
    high_freq_factor: float = 4.0
    short_factor: list[float] = []  # LongRoPE
    long_factor: list[float] = []
    beta_fast: float = 32.0  # YaRN
    beta_slow: float = 1.0
    mscale: float | None = None
    mscale_all_dim: float | None = None
    llama_4_scaling_beta: float = 0.0
    full_attention: Rope | None = None  # Gemma has one for each kind of layer
    sliding_attention: Rope | None = None

    @property
    def kind(self) -> str:
        """The RoPE type, as transformers names it."""
        return self.rope_type or self.type or "default"


class Architecture(Shape, frozen=True):
    """A Llama or Mistral model."""

    NAME: ClassVar[str] = "llama"  # in llama.cpp
    ROPES: ClassVar[tuple[str, ...]] = ("default", "linear", "llama3")
    DEFAULTS: ClassVar[dict[str, object]] = {}  # transformers' defaults for keys that config.json may omit

    rms_norm_eps: float
    max_position_embeddings: Count = 2_048
    num_key_value_heads: Count | None = None
    head_dim: Count | None = None
    hidden_act: Literal["silu"] = "silu"
    sliding_window: int | None = None
    use_sliding_window: bool = True
    layer_types: list[str] | None = None
    partial_rotary_factor: float | None = None
    rope_theta: float | None = None
    rope_scaling: Rope | None = None
    rope_parameters: Rope | None = None

    @property
    def head_size(self) -> int:
        """The size of one attention head."""
        return self.head_dim or self.hidden_size // self.num_attention_heads

    @property
    def rotary_size(self) -> int:
        """The number of a head's dimensions to which the rotary embedding applies."""
        return self.head_size

    @property
    def kv_heads(self) -> int:
        """The number of key-value heads."""
        return self.num_key_value_heads or self.num_attention_heads

    @property
    def rope(self) -> Rope:
        """The RoPE settings of the full-attention layers, from whichever key holds them."""
        rope = self.rope_parameters or self.rope_scaling or Rope()
        return rope.full_attention or rope

    @property
    def theta(self) -> float:
        """Base of the rotary embedding."""
        return self.rope.rope_theta or self.rope_theta or 10_000.0

    @property
    def context(self) -> int:
        """The usable context length. It ends at the sliding window, which llama.cpp lacks for these models."""
        window = self.sliding_window if self.use_sliding_window else None
        return min(self.max_position_embeddings, window or self.max_position_embeddings)

    def check(self) -> None:
        """Raise LocalError for a setting that llama.cpp would compute differently."""
        if self.rope.kind not in self.ROPES:
            raise unsupported(f"RoPE type {self.rope.kind[:40]!r}")

    def required_shapes(self) -> dict[str, tuple[int, ...]]:
        """Return the shapes, by GGUF name, of the tensors that confirm the sizes in `config.json`."""
        return {
            f"blk.{block}.attn_{kind}.weight": (heads * self.head_size, self.hidden_size)
            for block in range(self.num_hidden_layers)
            for kind, heads in (("q", self.num_attention_heads), ("k", self.kv_heads))
        }

    def write_metadata(self, writer: GGUFWriter) -> None:
        """Write the model's settings to the GGUF metadata."""
        writer.add_vocab_size(self.vocab_size)
        writer.add_context_length(self.context)
        writer.add_embedding_length(self.hidden_size)
        writer.add_block_count(self.num_hidden_layers)
        self.write_layer_metadata(writer)
        writer.add_rope_freq_base(self.theta)
        writer.add_layer_norm_rms_eps(self.rms_norm_eps)
        if self.rope.kind == "linear":
            writer.add_rope_scaling_type(RopeScalingType.LINEAR)
            writer.add_rope_scaling_factor(self.rope.factor or 1.0)

    def write_layer_metadata(self, writer: GGUFWriter) -> None:
        """Write the attention and feed-forward sizes to the GGUF metadata."""
        writer.add_feed_forward_length(self.intermediate_size)
        writer.add_head_count(self.num_attention_heads)
        writer.add_head_count_kv(self.kv_heads)
        writer.add_key_length(self.head_size)
        writer.add_value_length(self.head_size)
        writer.add_rope_dimension_count(self.rotary_size)

    def derived_tensors(self) -> dict[str, Array]:
        """Return the tensors computed from the configuration: Llama 3's factors that scale low RoPE frequencies."""
        if self.rope.kind != "llama3":
            return {}
        wavelengths = 2 * pi * self.theta ** (np.arange(0, self.head_size, 2) / self.head_size)
        low = self.rope.low_freq_factor
        high = self.rope.high_freq_factor
        blend = np.clip(
            ((self.rope.original_max_position_embeddings or 8_192) / wavelengths - low) / (high - low), 0, 1
        )
        return {ROPE_FREQUENCIES: (1 / ((1 - blend) / (self.rope.factor or 1.0) + blend)).astype(np.float32)}

    def convert_tensor(self, name: str, array: Array) -> Array:
        """Return a tensor in llama.cpp's layout.

        For RoPE, transformers pairs the two halves of a head, whereas llama.cpp's Llama pairs adjacent dimensions.
        """
        heads = {"attn_q": self.num_attention_heads, "attn_k": self.kv_heads}.get(name.split(".")[-2])
        if heads is None:
            return array
        return array.reshape(heads, 2, -1, *array.shape[1:]).swapaxes(1, 2).reshape(array.shape)


def unsupported(feature: str) -> LocalError:
    """Return the error for a model feature that the converter does not support."""
    return NeedsGgufFile(f"its {feature} is not supported", field="from", fix="use a GGUF file")
