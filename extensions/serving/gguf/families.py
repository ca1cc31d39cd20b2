"""The model families that can be converted to GGUF, each with what distinguishes it from Llama.

A setting that llama.cpp would compute differently is refused. `hybrids.py` has further families.
"""

from __future__ import annotations

from math import log, sqrt
from typing import TYPE_CHECKING, Any, ClassVar, Literal

import msgspec
import numpy as np

from .architecture import ROPE_FREQUENCIES, Architecture, Array, Rope, TensorNames, unsupported
from .folder import Count

if TYPE_CHECKING:
    from gguf import GGUFWriter

_SLIDING = "sliding_attention"
_FULL = "full_attention"
_LINEAR = "linear_attention"
_STACKED_EXPERTS: TensorNames = {
    "mlp.experts.gate_up_proj": ("ffn_gate_exps.weight", "ffn_up_exps.weight"),
    "mlp.experts.down_proj": "ffn_down_exps.weight",
}


class Ministral3(Architecture, frozen=True):
    """Llama with YaRN, and with queries that are scaled by their position."""

    NAME = "mistral3"
    ROPES = ("yarn",)

    def check(self) -> None:
        super().check()
        rope = self.rope
        if not (rope.factor and rope.original_max_position_embeddings) or rope.attention_factor is not None:
            raise unsupported("form of YaRN")
        if (rope.mscale, rope.mscale_all_dim) != (1.0, 1.0):
            raise unsupported("YaRN mscale")

    def write_metadata(self, writer: GGUFWriter) -> None:
        super().write_metadata(writer)
        _write_yarn(writer, self.rope)
        writer.add_rope_scaling_yarn_log_mul(self.rope.mscale_all_dim)
        writer.add_attn_temperature_scale(self.rope.llama_4_scaling_beta)
        for key in ("beta_fast", "beta_slow", "mscale", "mscale_all_dim"):  # the same under Ollama's names
            writer.add_float32(f"{self.NAME}.rope.scaling.{key}", getattr(self.rope, key))
        writer.add_float32(f"{self.NAME}.rope.scaling_beta", self.rope.llama_4_scaling_beta)


class SmolLm3(Architecture, frozen=True):
    """Llama without RoPE in every fourth layer. llama.cpp has no setting for that interval."""

    NAME = "smollm3"
    DEFAULTS: ClassVar[dict[str, object]] = {"rope_theta": 2e6, "use_sliding_window": False, "num_key_value_heads": 4}

    no_rope_layers: list[int] | None = None  # Despite its name, 1 marks a layer with RoPE.
    no_rope_layer_interval: Count = 4

    def check(self) -> None:
        super().check()
        numbers = range(1, self.num_hidden_layers + 1)
        has_rope = self.no_rope_layers or [number % self.no_rope_layer_interval != 0 for number in numbers]
        if has_rope != [number % 4 != 0 for number in numbers]:
            raise unsupported("order of no_rope_layers")


class Granite(Architecture, frozen=True):
    """Granite 3, which is Llama with four constant factors."""

    NAME = "granite"

    attention_multiplier: float = 1.0
    embedding_multiplier: float = 1.0
    residual_multiplier: float = 1.0
    logits_scaling: float = 1.0

    def write_metadata(self, writer: GGUFWriter) -> None:
        super().write_metadata(writer)
        writer.add_attention_scale(self.attention_multiplier)
        writer.add_embedding_scale(self.embedding_multiplier)
        writer.add_residual_scale(self.residual_multiplier)
        writer.add_logit_scale(self.logits_scaling)


class _RotatesHalves(Architecture, frozen=True):
    """Base class of the models whose RoPE layout is the same in llama.cpp and transformers."""

    ROPES: ClassVar[tuple[str, ...]] = ("default", "linear")

    def convert_tensor(self, name: str, array: Array) -> Array:
        return array


class Olmo2(_RotatesHalves, frozen=True):
    """OLMo 2."""

    NAME = "olmo2"


class Qwen2(_RotatesHalves, frozen=True):
    """Qwen 2 and 2.5."""

    NAME = "qwen2"


class Qwen3(_RotatesHalves, frozen=True):
    """Qwen 3."""

    NAME = "qwen3"
    DEFAULTS: ClassVar[dict[str, object]] = {"head_dim": 128}


class Qwen3Moe(_RotatesHalves, frozen=True):
    """Qwen 3 with experts in every layer."""

    NAME = "qwen3moe"

    num_experts: Count = 128
    num_local_experts: Count | None = None  # what transformers 5 calls it
    num_experts_per_tok: Count = 8
    moe_intermediate_size: Count = 768
    norm_topk_prob: bool = False
    decoder_sparse_step: int = 1
    mlp_only_layers: list[int] | None = None

    def check(self) -> None:
        super().check()
        if not self.norm_topk_prob:
            raise unsupported("routing without norm_topk_prob")
        if self.mlp_only_layers or self.decoder_sparse_step != 1:
            raise unsupported("mix of layers with and without experts")

    def write_metadata(self, writer: GGUFWriter) -> None:
        super().write_metadata(writer)
        writer.add_expert_count(self.num_local_experts or self.num_experts)
        writer.add_expert_used_count(self.num_experts_per_tok)
        writer.add_expert_feed_forward_length(self.moe_intermediate_size)


class Qwen35(_RotatesHalves, frozen=True):
    """Qwen 3.5: gated delta nets, with gated attention in every few layers."""

    NAME = "qwen35"
    ROPES = ("default",)
    DEFAULTS: ClassVar[dict[str, object]] = {"head_dim": 256, "partial_rotary_factor": 0.25}

    linear_conv_kernel_dim: Count = 4
    linear_key_head_dim: Count = 128
    linear_value_head_dim: Count = 128
    linear_num_key_heads: Count = 16
    linear_num_value_heads: Count = 32
    full_attention_interval: Count = 4

    @property
    def rotary_size(self) -> int:
        return int(self.head_size * (self.rope.partial_rotary_factor or self.partial_rotary_factor or 1))

    @property
    def _interval(self) -> int:
        kinds = self.layer_types or ()
        return kinds.index(_FULL) + 1 if _FULL in kinds else self.full_attention_interval

    def check(self) -> None:
        super().check()
        if self.layer_types not in (None, _layer_pattern(self._interval, _LINEAR, self.num_hidden_layers)):
            raise unsupported("order of layer_types")
        if self.linear_key_head_dim != self.linear_value_head_dim:
            raise unsupported("linear_value_head_dim")

    def required_shapes(self) -> dict[str, tuple[int, ...]]:
        return {"blk.0.ssm_a": (self.linear_num_value_heads,)}

    def write_metadata(self, writer: GGUFWriter) -> None:
        super().write_metadata(writer)
        # Text has the same position on all three axes, so any split gives the same rotation.
        third = self.rotary_size // 6
        writer.add_rope_dimension_sections(
            [(self.rotary_size // 2 + 2) // 3, (self.rotary_size // 2 + 1) // 3, third, 0]
        )
        writer.add_full_attention_interval(self._interval)
        writer.add_ssm_conv_kernel(self.linear_conv_kernel_dim)
        writer.add_ssm_state_size(self.linear_key_head_dim)
        writer.add_ssm_group_count(self.linear_num_key_heads)
        writer.add_ssm_time_step_rank(self.linear_num_value_heads)
        writer.add_ssm_inner_size(self.linear_value_head_dim * self.linear_num_value_heads)

    def convert_tensor(self, name: str, array: Array) -> Array:
        kind = name.removesuffix(".weight").removesuffix(".bias").rpartition(".")[2]
        if kind.endswith("norm"):
            return array if kind == "ssm_norm" else array + 1
        # transformers keeps the value heads of one key head together; llama.cpp cycles through the key heads.
        heads = np.arange(self.linear_num_value_heads).reshape(self.linear_num_key_heads, -1).T.ravel()
        if kind == "ssm_a":
            return -np.exp(array[heads].astype(np.float64)).astype(np.float32)
        if kind in ("ssm_dt", "ssm_alpha", "ssm_beta"):
            return array[heads]
        size = self.linear_value_head_dim
        values = (heads[:, None] * size + np.arange(size)).ravel()
        if kind in ("attn_qkv", "attn_gate", "ssm_conv1d"):  # values come last
            return np.concatenate([array[: -len(values)], array[-len(values) :][values]])
        return array[:, values] if kind == "ssm_out" else array


class Qwen35Moe(Qwen35, frozen=True):
    """Qwen 3.5 and 3.6 with experts, which are stored either one by one or stacked."""

    NAME = "qwen35moe"
    ALIASES: ClassVar[dict[str, str]] = {
        "moe_intermediate_size": "intermediate_size",
        "num_local_experts": "num_experts",
    }

    num_experts: Count = 256
    num_experts_per_tok: Count = 8
    shared_expert_intermediate_size: Count = 512

    def layer_tensors(self) -> TensorNames:
        return _STACKED_EXPERTS

    def write_metadata(self, writer: GGUFWriter) -> None:
        super().write_metadata(writer)
        writer.add_expert_count(self.num_experts)
        writer.add_expert_used_count(self.num_experts_per_tok)
        writer.add_expert_feed_forward_length(self.intermediate_size)
        writer.add_expert_shared_feed_forward_length(self.shared_expert_intermediate_size)


class GptOss(_RotatesHalves, frozen=True):
    """gpt-oss with unquantised experts. llama.cpp rounds the ends of YaRN's ramp, whatever `truncate` says."""

    NAME = "gpt-oss"
    ROPES = ("yarn",)
    DEFAULTS: ClassVar[dict[str, object]] = {"head_dim": 64, "rope_theta": 150_000.0, "sliding_window": 128}

    num_local_experts: Count = 128
    num_experts_per_tok: Count = 4
    swiglu_alpha: float = 1.702
    swiglu_limit: float = 7.0

    @property
    def context(self) -> int:
        return self.max_position_embeddings

    def check(self) -> None:
        super().check()
        rope = self.rope
        if not (rope.factor and rope.original_max_position_embeddings) or rope.attention_factor or rope.mscale:
            raise unsupported("form of YaRN")
        if self.layer_types not in (None, _layer_pattern(2, _SLIDING, self.num_hidden_layers)):
            raise unsupported("order of layer_types")
        if (self.swiglu_alpha, self.swiglu_limit) != (1.702, 7.0):
            raise unsupported("form of SwiGLU")

    def layer_tensors(self) -> TensorNames:
        return {
            **_STACKED_EXPERTS,
            "mlp.experts.gate_up_proj_bias": ("ffn_gate_exps.bias", "ffn_up_exps.bias"),
            "mlp.experts.down_proj_bias": "ffn_down_exps.bias",
            "self_attn.sinks": "attn_sinks.weight",
        }

    def write_metadata(self, writer: GGUFWriter) -> None:
        super().write_metadata(writer)
        _write_yarn(writer, self.rope)
        writer.add_sliding_window(self.sliding_window)
        writer.add_expert_count(self.num_local_experts)
        writer.add_expert_used_count(self.num_experts_per_tok)
        writer.add_expert_feed_forward_length(self.intermediate_size)

    def view_tensor(self, name: str, array: Array, is_fused: bool) -> Array:
        """The experts are stored transposed, and the columns of their gate and up projections alternate."""
        if is_fused:
            array = array[..., 1::2] if ".ffn_up" in name else array[..., ::2]
        return array.swapaxes(-1, -2) if name.endswith("_exps.weight") else array


class MuseGlimmer(Architecture, frozen=True):
    """Muse Glimmer: gated attention, with RoPE only in the layers that have a sliding window."""

    NAME = "muse-glimmer"
    NAMED_LIKE = "llama"
    ROPES = ("default",)
    DEFAULTS: ClassVar[dict[str, object]] = {"head_dim": 128, "num_key_value_heads": 2, "sliding_window": 2_048}

    hidden_activation: Literal["silu"] = "silu"
    layer_rope_theta: list[float] | None = None
    final_logit_softcapping: float = 20.0
    output_multiplier: float = 26**-0.5
    qk_scale_factor: float = 3.87
    post_norm_eps: float = 1e-8

    @property
    def context(self) -> int:
        return self.max_position_embeddings

    @property
    def _sliding(self) -> list[bool]:
        return [kind == _SLIDING for kind in self.layer_types or ()]

    def check(self) -> None:
        super().check()
        if len(self._sliding) != self.num_hidden_layers:
            raise unsupported("order of layer_types")
        if self.layer_rope_theta != [self.theta if sliding else 0 for sliding in self._sliding]:
            raise unsupported("layer_rope_theta")
        if self.post_norm_eps != 1e-8:
            raise unsupported("post_norm_eps")

    def layer_tensors(self) -> TensorNames:
        return {
            "self_attn.gate_proj": "attn_gate",
            "post_attention_layernorm": "post_attention_norm",
            "pre_feedforward_layernorm": "ffn_norm",
            "post_feedforward_layernorm": "post_ffw_norm",
        }

    def write_metadata(self, writer: GGUFWriter) -> None:
        super().write_metadata(writer)
        writer.add_sliding_window(self.sliding_window)
        writer.add_sliding_window_pattern(self._sliding)
        writer.add_logit_scale(self.output_multiplier)
        writer.add_final_logit_softcapping(self.final_logit_softcapping)

    def derived_tensors(self) -> dict[str, Array]:
        """Return weights for the norms of queries and keys, which have none in transformers."""
        return {
            f"blk.{block}.attn_{kind}_norm.weight": np.full(self.head_size, scale, np.float32)
            for block in range(self.num_hidden_layers)
            for kind, scale in (("q", self.qk_scale_factor), ("k", 1.0))
        }

    def convert_tensor(self, name: str, array: Array) -> Array:
        is_layer_norm = name.startswith("blk.") and name.endswith("norm.weight")
        return array + 1 if is_layer_norm else super().convert_tensor(name, array)


class Phi3(_RotatesHalves, frozen=True):
    """Phi-3, Phi-3.5 and Phi-4."""

    NAME = "phi3"
    ROPES = ("default", "longrope")

    original_max_position_embeddings: Count | None = None

    @property
    def rotary_size(self) -> int:
        return int(self.head_size * (self.rope.partial_rotary_factor or self.partial_rotary_factor or 1))

    def check(self) -> None:
        super().check()
        lengths = {len(self.rope.short_factor), len(self.rope.long_factor)}
        if self.rope.kind == "longrope" and lengths != {self.rotary_size // 2}:
            raise unsupported("number of LongRoPE factors")

    def required_shapes(self) -> dict[str, tuple[int, ...]]:
        shape = (self.num_attention_heads + 2 * self.kv_heads) * self.head_size, self.hidden_size
        return {f"blk.{block}.attn_qkv.weight": shape for block in range(self.num_hidden_layers)}

    def write_metadata(self, writer: GGUFWriter) -> None:
        super().write_metadata(writer)
        writer.add_sliding_window(0)
        if self.rope.kind == "longrope":
            original_length = (
                self.original_max_position_embeddings or self.rope.original_max_position_embeddings or 4_096
            )
            factor = max(1.0, self.rope.factor or self.max_position_embeddings / original_length)
            writer.add_rope_scaling_orig_ctx_len(original_length)
            writer.add_rope_scaling_attn_factors(
                self.rope.attention_factor or sqrt(1 + log(factor) / log(original_length))
            )

    def derived_tensors(self) -> dict[str, Array]:
        if self.rope.kind != "longrope":
            return {}
        factors = {"long": self.rope.long_factor, "short": self.rope.short_factor}
        return {f"rope_factors_{kind}.weight": np.array(values, np.float32) for kind, values in factors.items()}


class _Gemma(_RotatesHalves, frozen=True):
    """Base class of the Gemma models, in which most layers have a sliding window and their own RoPE settings."""

    hidden_activation: Literal["gelu_pytorch_tanh"] = "gelu_pytorch_tanh"
    final_logit_softcapping: float | None = None
    use_bidirectional_attention: bool | str | None = None
    rope_local_base_freq: float = 10_000.0

    @property
    def context(self) -> int:
        return self.max_position_embeddings

    @property
    def local_rope(self) -> Rope:
        """The RoPE settings of the sliding-window layers."""
        return (self.rope_parameters or Rope()).sliding_attention or Rope(rope_theta=self.rope_local_base_freq)

    def check(self) -> None:
        super().check()
        if self.use_bidirectional_attention in (True, "all"):
            raise unsupported("bidirectional attention")
        if (self.local_rope.kind, self.local_rope.rope_theta) != ("default", 10_000.0):
            raise unsupported("RoPE of sliding-window layers")

    def write_metadata(self, writer: GGUFWriter) -> None:
        super().write_metadata(writer)
        writer.add_sliding_window(self.sliding_window)
        if self.final_logit_softcapping:
            writer.add_final_logit_softcapping(self.final_logit_softcapping)


class Gemma2(_Gemma, frozen=True):
    """Gemma 2. llama.cpp and Ollama infer its layer pattern and attention scale, so they must be Google's."""

    NAME = "gemma2"
    ROPES = ("default",)
    DEFAULTS: ClassVar[dict[str, object]] = {
        "num_key_value_heads": 4, "head_dim": 256, "max_position_embeddings": 8_192, "sliding_window": 4_096,
        "final_logit_softcapping": 30.0,
    }  # fmt: skip

    query_pre_attn_scalar: float = 256
    attn_logit_softcapping: float | None = 50.0

    def check(self) -> None:
        super().check()
        if self.layer_types not in (None, _layer_pattern(2, _SLIDING, self.num_hidden_layers)):
            raise unsupported("order of layer_types")
        if self.theta != self.local_rope.rope_theta:
            raise unsupported("rope_theta")
        if not (self.attn_logit_softcapping and self.final_logit_softcapping):
            raise unsupported("lack of soft-capping")
        is_27b = self.num_hidden_layers == 46
        if self.query_pre_attn_scalar != (self.hidden_size // self.num_attention_heads if is_27b else self.head_size):
            raise unsupported("query_pre_attn_scalar")

    def write_metadata(self, writer: GGUFWriter) -> None:
        super().write_metadata(writer)
        writer.add_attn_logit_softcapping(self.attn_logit_softcapping)

    def convert_tensor(self, name: str, array: Array) -> Array:
        return array + 1 if name.endswith("norm.weight") else array  # transformers adds it at run time


class Gemma3(_Gemma, frozen=True):
    """Gemma 3. llama.cpp and Ollama infer its layer pattern and attention scale, so they must be Google's."""

    NAME = "gemma3"
    DEFAULTS: ClassVar[dict[str, object]] = {
        "vocab_size": 262_208, "num_attention_heads": 8, "num_key_value_heads": 4, "head_dim": 256,
        "max_position_embeddings": 131_072, "rms_norm_eps": 1e-6, "rope_theta": 1e6, "sliding_window": 4_096,
    }  # fmt: skip

    query_pre_attn_scalar: float = 256
    sliding_window_pattern: int = 6

    def check(self) -> None:
        super().check()
        layers = self.num_hidden_layers
        if (self.layer_types or _layer_pattern(self.sliding_window_pattern, _SLIDING, layers)) != _layer_pattern(
            6, _SLIDING, layers
        ):
            raise unsupported("order of layer_types")
        is_27b = layers == 62
        if self.query_pre_attn_scalar != (self.hidden_size // self.num_attention_heads if is_27b else self.head_size):
            raise unsupported("query_pre_attn_scalar")

    def convert_tensor(self, name: str, array: Array) -> Array:
        return array + 1 if name.endswith("norm.weight") else array  # transformers adds it at run time


class _Layer(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The settings that a Gemma 4 layer overrides."""

    head_dim: Count | None = None
    num_key_value_heads: Count | None = None


class Gemma4(_Gemma, frozen=True):
    """Gemma 4 without experts. Its layers with full attention have larger heads."""

    NAME = "gemma4"
    ROPES = ("proportional",)

    per_layer_config: dict[str, _Layer] | None = None
    global_head_dim: Count = 512  # this and the next stand for per_layer_config in older files
    num_global_key_value_heads: Count | None = None
    attention_k_eq_v: bool = False
    num_kv_shared_layers: int = 0
    hidden_size_per_layer_input: int | None = 256
    use_double_wide_mlp: bool = False
    enable_moe_block: bool = False

    @classmethod
    def from_config(cls, config: dict[str, Any]) -> Architecture:
        if config["model_type"] == "gemma4_unified_text":  # It has no embeddings for single layers.
            config = config | {"hidden_size_per_layer_input": 0}
        return super().from_config(config)

    @property
    def _sliding(self) -> list[bool]:
        return [kind == _SLIDING for kind in self.layer_types or ()]

    @property
    def _full_attention_sizes(self) -> tuple[int, int]:
        """Head size and key-value heads of the layers with full attention."""
        layer = _Layer(self.global_head_dim, self.num_global_key_value_heads if self.attention_k_eq_v else None)
        if self.per_layer_config is not None:
            layer = next(iter(self.per_layer_config.values()), _Layer())
        return layer.head_dim or self.head_size, layer.num_key_value_heads or self.kv_heads

    def check(self) -> None:
        super().check()
        if self.enable_moe_block:
            raise unsupported("mixture of experts")
        if len(self._sliding) != self.num_hidden_layers or all(self._sliding):
            raise unsupported("order of layer_types")
        full = [str(block) for block, sliding in enumerate(self._sliding) if not sliding]
        layers = self.per_layer_config or {}
        if layers and (
            len(set(layers.values())) > 1 or {layer_key.lstrip("0") or "0" for layer_key in layers} != set(full)
        ):
            raise unsupported("per_layer_config")

    def required_shapes(self) -> dict[str, tuple[int, ...]]:
        sizes = [
            self.num_attention_heads * (self.head_size if sliding else self._full_attention_sizes[0])
            for sliding in self._sliding
        ]
        return {f"blk.{block}.attn_q.weight": (size, self.hidden_size) for block, size in enumerate(sizes)}

    def write_layer_metadata(self, writer: GGUFWriter) -> None:
        head, kv_heads = self._full_attention_sizes
        first_shared = self.num_hidden_layers - self.num_kv_shared_layers
        wide = [self.use_double_wide_mlp and block >= first_shared for block in range(self.num_hidden_layers)]
        writer.add_feed_forward_length([self.intermediate_size * (1 + is_wide) for is_wide in wide])
        writer.add_head_count(self.num_attention_heads)
        writer.add_head_count_kv([self.kv_heads if sliding else kv_heads for sliding in self._sliding])
        writer.add_key_length(head)
        writer.add_value_length(head)
        writer.add_rope_dimension_count(head)
        writer.add_key_length_swa(self.head_size)
        writer.add_value_length_swa(self.head_size)
        writer.add_rope_dimension_count_swa(self.head_size)
        writer.add_rope_freq_base_swa(self.local_rope.rope_theta)
        writer.add_sliding_window_pattern(self._sliding)
        writer.add_shared_kv_layers(self.num_kv_shared_layers)
        writer.add_embedding_length_per_layer_input(self.hidden_size_per_layer_input or 0)

    def derived_tensors(self) -> dict[str, Array]:
        """Return the RoPE factors. llama.cpp divides each frequency by its factor, so a huge one disables rotation."""
        pairs = self._full_attention_sizes[0] // 2
        is_rotated = np.arange(pairs) < int(pairs * (self.rope.partial_rotary_factor or 1))
        return {ROPE_FREQUENCIES: np.where(is_rotated, self.rope.factor or 1, 1e30).astype(np.float32)}


def _write_yarn(writer: GGUFWriter, rope: Rope) -> None:
    writer.add_string(f"{writer.arch}.rope.scaling.type", "yarn")
    writer.add_rope_scaling_factor(rope.factor)
    writer.add_rope_scaling_orig_ctx_len(rope.original_max_position_embeddings)
    writer.add_rope_scaling_yarn_beta_fast(rope.beta_fast)
    writer.add_rope_scaling_yarn_beta_slow(rope.beta_slow)


def _layer_pattern(period: int, other_type: str, layers: int) -> list[str]:
    """Return `layer_types` with full attention at the end of each period, and `other_type` elsewhere."""
    return [other_type if (layer + 1) % max(1, period) else _FULL for layer in range(layers)]
