"""The settings of a Llama-like model's `config.json` that llama.cpp needs. Other families subclass it."""

from __future__ import annotations

from collections.abc import Mapping
from math import pi
from typing import TYPE_CHECKING, Any, ClassVar, Literal

import msgspec
import numpy as np
from numpy.typing import NDArray

from ....protocol.errors import LocalError
from .errors import NeedsGgufFile
from .folder import Count, Shape

if TYPE_CHECKING:
    from gguf import GGUFWriter

Array = NDArray[np.float32]
TensorNames = Mapping[str, str | tuple[str, str]]
CONVOLUTIONS = ("ssm_conv1d.weight", "shortconv.conv.weight")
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
    NAMED_LIKE: ClassVar[str] = ""  # another architecture whose tensor names in the `gguf` package apply
    ROPES: ClassVar[tuple[str, ...]] = ("default", "linear", "llama3")
    DEFAULTS: ClassVar[dict[str, object]] = {}  # transformers' defaults for keys that config.json may omit
    ALIASES: ClassVar[dict[str, str]] = {}  # keys of config.json, and the fields that they override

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

    @classmethod
    def from_config(cls, config: dict[str, Any]) -> Architecture:
        """Decode the text model's part of `config.json`. Raises msgspec.ValidationError."""
        overrides = {field: config[key] for key, field in cls.ALIASES.items() if key in config}
        return msgspec.convert(cls.DEFAULTS | config | overrides, cls)

    @property
    def has_attention(self) -> list[bool]:
        """Whether each layer has key-value heads in the GGUF metadata."""
        return [True] * self.num_hidden_layers

    @property
    def feed_forward_size(self) -> int | list[int]:
        """The inner size of the feed-forward network, for all layers or for each."""
        return self.intermediate_size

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
        if len(self.has_attention) != self.num_hidden_layers or not any(self.has_attention):
            raise unsupported("order of layer_types")

    def layer_tensors(self) -> TensorNames:
        """Return the GGUF names of those modules or tensors of a layer that the `gguf` package does not map correctly.

        A fused tensor has two names: those of its gate projection and its up projection.
        """
        return {}

    def required_shapes(self) -> dict[str, tuple[int, ...]]:
        """Return the shapes, by GGUF name, of the tensors that confirm the sizes in `config.json`."""
        return {
            f"blk.{block}.attn_{kind}.weight": (heads * self.head_size, self.hidden_size)
            for block, has_attention in enumerate(self.has_attention)
            if has_attention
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
            writer.add_string(f"{self.NAME}.rope.scaling.type", "linear")
            writer.add_rope_scaling_factor(self.rope.factor or 1.0)

    def write_layer_metadata(self, writer: GGUFWriter) -> None:
        """Write the attention and feed-forward sizes to the GGUF metadata."""
        writer.add_feed_forward_length(self.feed_forward_size)
        writer.add_head_count(self.num_attention_heads)
        kv_heads = [self.kv_heads if has_attention else 0 for has_attention in self.has_attention]
        writer.add_head_count_kv(self.kv_heads if all(kv_heads) else kv_heads)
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

    def view_tensor(self, name: str, array: Array, is_fused: bool) -> Array:
        """Return a view of a stored tensor, or of one of its experts, with the shape of the GGUF tensor `name`."""
        if is_fused:
            gate, up = np.split(array, 2, axis=-2)
            return up if ".ffn_up" in name else gate
        return array.squeeze(1) if name.endswith(CONVOLUTIONS) else array  # one filter for each channel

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
