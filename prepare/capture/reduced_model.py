"""Builds a narrow copy of a language model with random weights, on which our substitutes for its code are checked.

The copy has all layers of the model, and every setting that is not a size. It needs none of the model's weights.
"""

from __future__ import annotations

import warnings
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from copy import deepcopy
from typing import Any

import torch
from torch import Tensor, nn

from .placeholders import parameters_on_meta
from .pretrained import is_pretrained

LENGTHS = (7, 2, 5)
"""The lengths of the sample sequences. Two exceed the copy's sliding window, and one is shorter than a convolution."""
_VOCABULARY = 64
_WEIGHTS_MAX = 50_000_000  # A larger copy has sizes that the table below does not know.
_TOLERANCE = 1e-3  # Relative to the norm of the logits.
_UPPER_BOUNDS = {
    "vocab_size": _VOCABULARY, "vocab_size_per_layer_input": _VOCABULARY, "hidden_size_per_layer_input": 8,
    "intermediate_size": 32, "moe_intermediate_size": 16, "shared_expert_intermediate_size": 16,
    "shared_intermediate_size": 16, "moe_shared_expert_intermediate_size": 16, "ffn_dim": 32, "n_inner": 32,
    "num_experts": 16, "num_local_experts": 16, "n_routed_experts": 16, "sliding_window": 4,
    "linear_key_head_dim": 8, "linear_value_head_dim": 8, "mamba_d_state": 8, "ssm_state_size": 8, "mamba_head_dim": 2,
    "mamba_chunk_size": 8, "chunk_size": 8, "pad_token_id": 0,
}  # fmt: skip


def language_model_in(model: nn.Module) -> Any:
    """Return the causal language model of Transformers that `model` is or adapts, or else None."""
    base: Any = model.get_base_model() if type(model).__module__.startswith("peft.") else model  # type: ignore[operator]
    is_library_model = is_pretrained(base) and type(base).__module__.startswith("transformers.")
    return base if is_library_model and base.can_generate() and not base.config.is_encoder_decoder else None


def reduced_copy(model: nn.Module, seed: int = 0) -> Any:
    """Return the frozen float32 copy, with Transformers' own layers and no adapter, or None if none can be built.

    Its attribute `expected_logits` holds the result of `own_logits` before anything is substituted.
    """
    if (base := language_model_in(model)) is None:
        return None
    try:
        with _without_side_effects():
            config = deepcopy(base.config)
            _reduce(config.get_text_config())
            # Only eager attention applies every setting, such as Gemma 2's soft cap.
            options = {"dtype": torch.float32, "attn_implementation": "eager", "experts_implementation": "eager"}
            with parameters_on_meta():
                copy = type(base)._from_config(config, **options).eval()
            _fill_weights(copy, seed)
            copy.expected_logits = own_logits(copy)
            return copy if copy.expected_logits.isfinite().all() else None
    except Exception:  # An architecture may tie its sizes together in any way, and raise anything.
        return None


def passes_on_reduced_copy(model: nn.Module, check: Callable[[Any], bool]) -> bool | None:
    """Return whether a reduced copy passes `check`, or None if there is no copy.

    A failure is confirmed with other weights, because rounding can make a router choose another expert.
    """
    for seed in range(2):
        if (copy := reduced_copy(model, seed)) is None:
            return None
        with _without_side_effects():
            if check(copy):
                return True
    return False


def sample_row() -> tuple[Tensor, Tensor]:
    """Return the tokens and positions of one row into which the sample sequences are packed."""
    return 3 + torch.arange(sum(LENGTHS))[None], torch.cat([torch.arange(length) for length in LENGTHS])[None]


@torch.no_grad()
def own_logits(model: Any) -> Tensor:
    """Return the logits of the sample row, with each sequence computed in a row of its own."""
    rows = nn.utils.rnn.pad_sequence(
        list(sample_row()[0][0].split_with_sizes(LENGTHS)), batch_first=True, padding_value=3
    )
    logits = model(input_ids=rows, use_cache=False).logits
    return torch.cat([row[:length] for row, length in zip(logits, LENGTHS, strict=True)])[None]


def are_close(logits: Tensor, expected: Tensor) -> bool:
    """Return whether logits differ from the expected ones only by rounding."""
    return bool(torch.dist(logits, expected) <= _TOLERANCE * torch.linalg.vector_norm(expected))


def _reduce(config: Any) -> None:
    fields = vars(config)
    heads = config.num_attention_heads
    if fields.get("head_dim"):  # The size of a head stays, since the settings of rotary embeddings depend on it.
        config.hidden_size = min(config.hidden_size, 32)
        config.num_attention_heads = min(heads, 4)
    else:
        config.num_attention_heads = min(heads, 2)
        config.hidden_size = config.hidden_size // heads * config.num_attention_heads
    for name in ("num_key_value_heads", "num_global_key_value_heads"):
        if fields.get(name) and heads > config.num_attention_heads:
            setattr(config, name, config.num_attention_heads // (1 if fields[name] == heads else 2))
    for name, bound in _UPPER_BOUNDS.items():
        if isinstance(fields.get(name), int):
            setattr(config, name, min(fields[name], bound))
    if "linear_num_key_heads" in fields:
        config.linear_num_value_heads = 2 * config.linear_num_value_heads // config.linear_num_key_heads
        config.linear_num_key_heads = 2
    if "mamba_n_heads" in fields:
        config.mamba_n_heads = 2 * config.mamba_n_groups
        config.mamba_d_head = config.mamba_expand * config.hidden_size // config.mamba_n_heads


def _fill_weights(model: Any, seed: int) -> None:
    """Draw the weights of the text model, large enough for each layer to matter. Other towers get empty ones."""
    is_multimodal = model.config.get_text_config() is not model.config
    text_modules = {*(model.get_decoder() if is_multimodal else model).modules(), model.get_output_embeddings()}
    if sum(weight.numel() for module in text_modules for weight in module.parameters(recurse=False)) > _WEIGHTS_MAX:
        raise ValueError("the copy is too large")
    generator = torch.Generator().manual_seed(seed)
    for module in model.modules():
        for name, weight in list(module.named_parameters(recurse=False)):
            values = torch.empty(weight.shape if module in text_modules else 0).uniform_(-1, 1, generator=generator)
            if weight.dim() < 2:
                values = 0.1 * values + 0.5 * ("bias" not in name)
            elif not isinstance(module, nn.Embedding):  # Small embeddings would let deep models amplify rounding.
                values *= weight.shape[-1] ** -0.5
            setattr(module, name, nn.Parameter(values, requires_grad=False))


@contextmanager
def _without_side_effects() -> Iterator[None]:
    """Preserve the random generator, and hide Transformers' messages about a model that is not the user's."""
    import transformers

    logging: Any = transformers.logging
    verbosity = logging.get_verbosity()
    logging.set_verbosity_error()
    try:
        with torch.random.fork_rng(devices=[]), warnings.catch_warnings(action="ignore"):
            yield
    finally:
        logging.set_verbosity(verbosity)
