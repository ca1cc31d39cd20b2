"""The convertible families in which convolutions or Mamba 2 layers replace most attention layers.

llama.cpp recognises such a layer by its having no key-value heads.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Any, ClassVar, Literal, NamedTuple

import msgspec
import numpy as np

from .architecture import Architecture, Array, TensorNames, unsupported
from .families import Granite
from .folder import Count

if TYPE_CHECKING:
    from gguf import GGUFWriter

_ATTENTION = ("attention", "full_attention")  # Older files have the first name.
_MAMBA = ("mamba", "linear_attention")
_MAMBA_TENSORS = {
    "in_proj": "ssm_in", "conv1d": "ssm_conv1d", "dt_bias": "ssm_dt.bias", "A_log": "ssm_a", "D": "ssm_d",
    "norm": "ssm_norm", "out_proj": "ssm_out",
}  # fmt: skip
_NO_TIME_STEP_LIMIT = (None, [0.0, {"__float__": "Infinity"}])


class Lfm2(Architecture, frozen=True):
    """LFM2 and LFM2.5, with short gated convolutions."""

    NAME = "lfm2"
    ROPES = ("default",)
    DEFAULTS: ClassVar[dict[str, object]] = {"rope_theta": 1e6, "num_key_value_heads": 8, "rms_norm_eps": 1e-5}
    ALIASES: ClassVar[dict[str, str]] = {"block_ff_dim": "intermediate_size", "norm_eps": "rms_norm_eps"}

    full_attn_idxs: list[int] | None = None
    conv_size: Count = msgspec.field(default=3, name="conv_L_cache")
    conv_bias: bool = False
    block_auto_adjust_ff_dim: bool = True
    block_ffn_dim_multiplier: float = 1.0
    block_multiple_of: Count = 256

    @property
    def has_attention(self) -> list[bool]:
        if self.layer_types is not None:
            return [kind in _ATTENTION for kind in self.layer_types]
        return [self.full_attn_idxs is None or block in self.full_attn_idxs for block in range(self.num_hidden_layers)]

    @property
    def feed_forward_size(self) -> int:
        if not self.block_auto_adjust_ff_dim:
            return self.intermediate_size
        size = int(2 * self.intermediate_size // 3 * self.block_ffn_dim_multiplier)
        return size + -size % self.block_multiple_of

    def check(self) -> None:
        super().check()
        if self.conv_bias:
            raise unsupported("conv_bias")
        if all(self.has_attention):
            raise unsupported("lack of convolutions")

    def write_metadata(self, writer: GGUFWriter) -> None:
        super().write_metadata(writer)
        writer.add_shortconv_l_cache(self.conv_size)

    def convert_tensor(self, name: str, array: Array) -> Array:
        return array


class _Mamba(NamedTuple):
    """The sizes of a model's Mamba 2 layers."""

    inner_size: int
    heads: int
    groups: int
    state_size: int
    conv_size: int

    def write_metadata(self, writer: GGUFWriter) -> None:
        writer.add_ssm_inner_size(self.inner_size)
        writer.add_ssm_time_step_rank(self.heads)
        writer.add_ssm_group_count(self.groups)
        writer.add_ssm_state_size(self.state_size)
        writer.add_ssm_conv_kernel(self.conv_size)

    def view_tensor(self, name: str, array: Array) -> Array:
        if name.endswith((".ssm_a", ".ssm_d")):
            return array.reshape(self.heads, 1)
        return array.reshape(self.groups, -1) if name.endswith(".ssm_norm.weight") else array

    def convert_tensor(self, name: str, array: Array) -> Array:
        return -np.exp(array.astype(np.float64)).astype(np.float32) if name.endswith(".ssm_a") else array


class _Granite4(Granite, frozen=True):
    """Granite 4 with attention in all layers, which llama.cpp runs only as Granite 3."""

    ALIASES: ClassVar[dict[str, str]] = {"shared_intermediate_size": "intermediate_size"}

    position_embedding_type: str | None = None
    num_local_experts: int = 8

    def check(self) -> None:
        super().check()
        if self.num_local_experts or self.position_embedding_type != "rope":
            raise unsupported("lack of Mamba layers")

    def layer_tensors(self) -> TensorNames:
        return {"shared_mlp.input_linear": ("ffn_gate", "ffn_up"), "shared_mlp.output_linear": "ffn_down"}


class GraniteHybrid(Granite, frozen=True):
    """Granite 4 H, with Mamba layers, and with or without experts."""

    NAME = "granitehybrid"
    ROPES = ("default",)

    position_embedding_type: str | None = None
    shared_intermediate_size: Count = 1_024
    num_local_experts: int = 8
    num_experts_per_tok: int = 2
    mamba_expand: int = 2
    mamba_n_heads: Count = 128
    mamba_n_groups: Count = 1
    mamba_d_state: Count = 256
    mamba_d_conv: Count = 4
    mamba_conv_bias: bool = True
    mamba_proj_bias: bool = False
    time_step_limit: Any = None

    @classmethod
    def from_config(cls, config: dict[str, Any]) -> Architecture:
        hybrid = super().from_config(config)
        return _Granite4.from_config(config) if hybrid.layer_types and all(hybrid.has_attention) else hybrid

    @property
    def _mamba(self) -> _Mamba:
        return _Mamba(2 * self.hidden_size, self.mamba_n_heads, 1, self.mamba_d_state, self.mamba_d_conv)

    @property
    def has_attention(self) -> list[bool]:
        return [kind in _ATTENTION for kind in self.layer_types or ()]

    @property
    def feed_forward_size(self) -> int:
        return self.intermediate_size if self.num_local_experts else self.shared_intermediate_size

    def check(self) -> None:
        super().check()
        if (self.mamba_expand, self.mamba_n_groups) != (2, 1) or self.mamba_proj_bias or not self.mamba_conv_bias:
            raise unsupported("form of Mamba layers")
        if self.time_step_limit not in _NO_TIME_STEP_LIMIT:
            raise unsupported("time_step_limit")

    def layer_tensors(self) -> TensorNames:
        suffix = "_shexp" if self.num_local_experts else ""
        return {
            **{f"mamba.{name}": gguf_name for name, gguf_name in _MAMBA_TENSORS.items()},
            "shared_mlp.input_linear": (f"ffn_gate{suffix}", f"ffn_up{suffix}"),
            "shared_mlp.output_linear": f"ffn_down{suffix}",
            "block_sparse_moe.input_linear": ("ffn_gate_exps", "ffn_up_exps"),
        }

    def write_metadata(self, writer: GGUFWriter) -> None:
        super().write_metadata(writer)
        self._mamba.write_metadata(writer)
        writer.add_rope_scaling_finetuned(self.position_embedding_type == "rope")  # llama.cpp's switch for RoPE
        if self.num_local_experts:
            writer.add_expert_count(self.num_local_experts)
            writer.add_expert_used_count(self.num_experts_per_tok)
            writer.add_expert_shared_feed_forward_length(self.shared_intermediate_size)

    def view_tensor(self, name: str, array: Array, is_fused: bool) -> Array:
        return self._mamba.view_tensor(name, super().view_tensor(name, array, is_fused))

    def convert_tensor(self, name: str, array: Array) -> Array:
        return self._mamba.convert_tensor(name, super().convert_tensor(name, array))


class _NemotronLayers(msgspec.Struct, frozen=True):
    layers_block_type: list[Literal["mamba", "linear_attention", "attention", "full_attention", "mlp", "moe"]] = []
    hybrid_override_pattern: Annotated[str, msgspec.Meta(pattern=r"\A[M*E-]*\Z")] = ""

    @property
    def kinds(self) -> list[str]:
        symbols = {"M": "mamba", "*": "attention", "-": "mlp", "E": "moe"}
        return [*self.layers_block_type] or [symbols[symbol] for symbol in self.hybrid_override_pattern]


class NemotronH(Architecture, frozen=True):
    """Nemotron 3 without experts. Each layer is either Mamba, attention without RoPE, or a feed-forward network."""

    NAME = "nemotron_h"
    NAMED_LIKE = "llama"
    DEFAULTS: ClassVar[dict[str, object]] = {"head_dim": 128, "num_key_value_heads": 8, "rms_norm_eps": 1e-5}
    ALIASES: ClassVar[dict[str, str]] = {
        "layer_norm_epsilon": "rms_norm_eps", "mamba_n_groups": "n_groups", "mamba_d_conv": "conv_kernel",
        "mamba_dt_limit": "time_step_limit", "mamba_conv_bias": "use_conv_bias",
    }  # fmt: skip

    mlp_hidden_act: Literal["relu2"] = "relu2"
    mamba_hidden_act: Literal["silu"] = "silu"
    mamba_num_heads: Count = 128
    mamba_head_dim: Count = 64
    n_groups: Count = 8
    ssm_state_size: Count = 128
    conv_kernel: Count = 4
    use_conv_bias: bool = True
    use_bias: bool = False
    mlp_bias: bool = False
    time_step_limit: Any = None

    @classmethod
    def from_config(cls, config: dict[str, Any]) -> Architecture:
        kinds = msgspec.convert(config, _NemotronLayers).kinds
        if "moe" in kinds and cls is NemotronH:
            return _NemotronHMoe.from_config(config)
        return super().from_config(config | {"layer_types": kinds, "num_hidden_layers": len(kinds)})

    @property
    def _mamba(self) -> _Mamba:
        heads = self.mamba_num_heads
        return _Mamba(heads * self.mamba_head_dim, heads, self.n_groups, self.ssm_state_size, self.conv_kernel)

    @property
    def has_attention(self) -> list[bool]:
        return [kind in _ATTENTION for kind in self.layer_types or ()]

    @property
    def feed_forward_size(self) -> list[int]:
        return [0 if kind in _ATTENTION + _MAMBA else self.intermediate_size for kind in self.layer_types or ()]

    def check(self) -> None:
        super().check()
        if self.use_bias or self.mlp_bias or not self.use_conv_bias:
            raise unsupported("choice of biases")
        if not any(kind in _MAMBA for kind in self.layer_types or ()):
            raise unsupported("lack of Mamba layers")
        if self.time_step_limit not in _NO_TIME_STEP_LIMIT:
            raise unsupported("time_step_limit")

    def layer_tensors(self) -> TensorNames:
        mixer_tensors = _MAMBA_TENSORS | {
            "q_proj": "attn_q", "k_proj": "attn_k", "v_proj": "attn_v", "o_proj": "attn_output",
            "up_proj": "ffn_up", "down_proj": "ffn_down",
            "gate": "ffn_gate_inp", "gate.e_score_correction_bias": "exp_probs_b.bias",
            "experts.up_proj": "ffn_up_exps", "experts.down_proj": "ffn_down_exps",
            "shared_experts.up_proj": "ffn_up_shexp", "shared_experts.down_proj": "ffn_down_shexp",
        }  # fmt: skip
        return {"norm": "attn_norm", **{f"mixer.{name}": gguf_name for name, gguf_name in mixer_tensors.items()}}

    def write_metadata(self, writer: GGUFWriter) -> None:
        super().write_metadata(writer)
        self._mamba.write_metadata(writer)
        writer.add_layer_norm_eps(self.rms_norm_eps)

    def view_tensor(self, name: str, array: Array, is_fused: bool) -> Array:
        return self._mamba.view_tensor(name, super().view_tensor(name, array, is_fused))

    def convert_tensor(self, name: str, array: Array) -> Array:
        return self._mamba.convert_tensor(name, array)


class _NemotronHMoe(NemotronH, frozen=True):
    """Nemotron 3 with experts in place of its feed-forward networks."""

    NAME = "nemotron_h_moe"

    n_routed_experts: Count = 8
    num_experts_per_tok: Count = 2
    moe_intermediate_size: Count = 7_688
    moe_shared_expert_intermediate_size: Count = 7_688
    moe_latent_size: int | None = None
    n_group: int = 1
    norm_topk_prob: bool = True
    routed_scaling_factor: float = 1.0

    def check(self) -> None:
        super().check()
        if self.moe_latent_size is not None:
            raise unsupported("moe_latent_size")
        if self.n_group != 1:
            raise unsupported("grouping of experts")
        if "mlp" in (self.layer_types or ()):
            raise unsupported("mix of layers with and without experts")

    def write_metadata(self, writer: GGUFWriter) -> None:
        super().write_metadata(writer)
        writer.add_expert_count(self.n_routed_experts)
        writer.add_expert_used_count(self.num_experts_per_tok)
        writer.add_expert_feed_forward_length(self.moe_intermediate_size)
        writer.add_expert_shared_count(1)
        writer.add_expert_shared_feed_forward_length(self.moe_shared_expert_intermediate_size)
        writer.add_expert_weights_norm(self.norm_topk_prob)
        writer.add_expert_weights_scale(self.routed_scaling_factor)
