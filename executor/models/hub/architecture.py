"""What `config.json` says of a Llama-like model, as far as llama.cpp needs it. `families.py` has what differs."""

from __future__ import annotations

from math import pi
from typing import ClassVar, Literal

import msgspec
import numpy as np
from gguf import GGUFWriter, RopeScalingType
from numpy.typing import NDArray

from ....protocol.errors import LocalError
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
        """Its name in transformers."""
        return self.rope_type or self.type or "default"


class Architecture(Shape, frozen=True):
    """A Llama or Mistral model."""

    NAME: ClassVar[str] = "llama"  # in llama.cpp
    ROPES: ClassVar[tuple[str, ...]] = ("default", "linear", "llama3")
    DEFAULTS: ClassVar[dict[str, object]] = {}  # of transformers, for what config.json may leave out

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
    def head(self) -> int:
        """Size of one head."""
        return self.head_dim or self.hidden_size // self.num_attention_heads

    @property
    def rotated(self) -> int:
        """How many numbers of a head the rotary embedding turns."""
        return self.head

    @property
    def kv_heads(self) -> int:
        """Heads of keys and values."""
        return self.num_key_value_heads or self.num_attention_heads

    @property
    def rope(self) -> Rope:
        """That of full attention, wherever the file has it."""
        rope = self.rope_parameters or self.rope_scaling or Rope()
        return rope.full_attention or rope

    @property
    def theta(self) -> float:
        """Base of the rotary embedding."""
        return self.rope.rope_theta or self.rope_theta or 10_000.0

    @property
    def context(self) -> int:
        """llama.cpp has no sliding window for these models, so the context ends where the window would matter."""
        window = self.sliding_window if self.use_sliding_window else None
        return min(self.max_position_embeddings, window or self.max_position_embeddings)

    def check(self) -> None:
        """Raises LocalError, field 'from', for a setting that llama.cpp would compute differently."""
        if self.rope.kind not in self.ROPES:
            raise unsupported(f"RoPE type {self.rope.kind[:40]!r}")

    def required_shapes(self) -> dict[str, tuple[int, ...]]:
        """Tensors that prove the sizes in config.json, by llama.cpp's names."""
        return {
            f"blk.{block}.attn_{kind}.weight": (heads * self.head, self.hidden_size)
            for block in range(self.num_hidden_layers)
            for kind, heads in (("q", self.num_attention_heads), ("k", self.kv_heads))
        }

    def describe(self, writer: GGUFWriter) -> None:
        """Write it down as llama.cpp reads it."""
        writer.add_vocab_size(self.vocab_size)
        writer.add_context_length(self.context)
        writer.add_embedding_length(self.hidden_size)
        writer.add_block_count(self.num_hidden_layers)
        self.describe_layers(writer)
        writer.add_rope_freq_base(self.theta)
        writer.add_layer_norm_rms_eps(self.rms_norm_eps)
        if self.rope.kind == "linear":
            writer.add_rope_scaling_type(RopeScalingType.LINEAR)
            writer.add_rope_scaling_factor(self.rope.factor or 1.0)

    def describe_layers(self, writer: GGUFWriter) -> None:
        """The sizes within a layer."""
        writer.add_feed_forward_length(self.intermediate_size)
        writer.add_head_count(self.num_attention_heads)
        writer.add_head_count_kv(self.kv_heads)
        writer.add_key_length(self.head)
        writer.add_value_length(self.head)
        writer.add_rope_dimension_count(self.rotated)

    def derived_tensors(self) -> dict[str, Array]:
        """Those that follow from the configuration. Llama 3 slows its low frequencies down, and not the high ones."""
        if self.rope.kind != "llama3":
            return {}
        waves = 2 * pi * self.theta ** (np.arange(0, self.head, 2) / self.head)
        low = self.rope.low_freq_factor
        high = self.rope.high_freq_factor
        share = np.clip(((self.rope.original_max_position_embeddings or 8_192) / waves - low) / (high - low), 0, 1)
        return {ROPE_FREQUENCIES: (1 / ((1 - share) / (self.rope.factor or 1.0) + share)).astype(np.float32)}

    def converted(self, name: str, array: Array) -> Array:
        """A tensor as llama.cpp wants it. transformers rotates the two halves of a head against each other, and
        llama.cpp's Llama rotates neighbours."""
        heads = {"attn_q": self.num_attention_heads, "attn_k": self.kv_heads}.get(name.split(".")[-2])
        if heads is None:
            return array
        return array.reshape(heads, 2, -1, *array.shape[1:]).swapaxes(1, 2).reshape(array.shape)


def unsupported(what: str) -> LocalError:
    """The refusal of something that the converter does not know."""
    return LocalError(f"its {what} is not supported", field="from", fix="use a GGUF file")
