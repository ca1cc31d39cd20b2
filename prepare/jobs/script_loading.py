"""Stands in for `from_pretrained` while a Trainer's script runs, so that a script for a GPU server runs on a laptop."""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress
from copy import deepcopy
from typing import Any

import torch

from ...common.screen import print_notes
from ...executor.data.quantized import BadQuantization, Quantization, read_quantization
from ...protocol.errors import LocalError, TransientError
from ..capture.placeholders import Placeholder
from ..trainers.deferred_weights import defer
from ..trainers.gpu_substitutes import BITSANDBYTES_CLASS
from .hub_weights import quantized_source
from .quantization import mark_nf4, nf4_experts, nf4_layers
from .quantized_checkpoint import take_quantization

_QUANTIZED = "_cyxnode_quantized"  # The attribute that marks a model.
_PLACEMENT = ("device_map", "max_memory", "offload_folder")
_SOURCE_OPTIONS = ("revision", "subfolder", "token", "cache_dir", "local_files_only")
_HANDLED = frozenset(
    {
        "config", "dtype", "torch_dtype", "revision", "attn_implementation", "token", "trust_remote_code",
        "low_cpu_mem_usage", "use_safetensors", "adapter_kwargs", "name_or_path", "_from_auto", "_commit_hash",
    }
)  # fmt: skip


def load_for_nodes(
    load: Callable[..., Any], kind: Any, /, pretrained_model_name_or_path: Any, *args: Any, **options: Any
) -> Any:
    """Return the model that `load`, the real `from_pretrained` of the class `kind`, would give on a node.

    A quantized language model's weights stay in their files until they are used. Any other is loaded and uploaded,
    because scripts written for earlier releases rely on that where nodes cannot reach the hub.
    """
    name = pretrained_model_name_or_path
    quantization = _take_bitsandbytes(options)
    stored = None if args else _stored_quantization(kind, name, options)
    is_on_cpu = quantization is not None or stored is not None or not torch.cuda.is_available()
    _replace_gpu_options(options, is_on_cpu=is_on_cpu)
    result = None
    if stored is not None:
        result = _as_stored(kind, os.fspath(name), options, stored)
        if result is None or stored.method != "MXFP4":  # MXFP4 covers only experts, and leaves the rest to NF4.
            quantization = None
    elif quantization is not None and not args and isinstance(name, str) and not os.path.exists(name):
        with suppress(LocalError, TransientError, OSError):  # `load` reads more formats, or reports the error.
            result = _with_hub_weights(kind, name, options)
    if result is None:
        result = load(kind, name, *args, **options)
    if quantization is not None:
        _quantize(result[0] if options.get("output_loading_info") else result, quantization)
    return result


def check_has_adapter(model: torch.nn.Module) -> None:
    """Raise LocalError if a model that was loaded as quantized has no adapter, as Transformers does."""
    if hasattr(model, _QUANTIZED) and not hasattr(model, "peft_config"):
        raise LocalError("is quantized, and has no adapter to train", field="model", fix="add one with PEFT")


def _stored_quantization(kind: Any, name: Any, options: dict[str, Any]) -> Quantization | None:
    """Return how a language model's files are quantized, if they are. Raises BadQuantization."""
    from transformers import PreTrainedConfig

    if name is None or options.get("gguf_file") or not kind.can_generate():
        return None
    if isinstance(config := options.get("config"), PreTrainedConfig):
        return take_quantization(deepcopy(config))
    source = {key: options[key] for key in _SOURCE_OPTIONS if key in options}
    try:
        return read_quantization(PreTrainedConfig.get_config_dict(name, **source)[0])
    except OSError:  # The real `from_pretrained` reports it.
        return None


def _as_stored(kind: Any, name: str, options: dict[str, Any], stored: Quantization) -> Any:
    """Return a model whose deferred weights refer to quantized files, or None if only Transformers can load it."""
    try:
        model = _with_hub_weights(kind, name, options | {"quantization_config": None})
    except (LocalError, TransientError, OSError) as error:
        if isinstance(error, BadQuantization) or stored.method == "bnb-4bit":
            raise
        return None  # Transformers can dequantize the other types.
    if model is not None:
        print_notes([f"nodes use the {stored.method} weights of {name} as they are stored"])
        if stored.method == "bnb-4bit":
            setattr(model, _QUANTIZED, True)
            for layer in model.modules():
                if any(map(quantized_source, layer.parameters(recurse=False))):
                    layer.requires_grad_(False)
                    if isinstance(layer, torch.nn.Linear):
                        setattr(layer, BITSANDBYTES_CLASS, "Linear4bit")
    return model


def _take_bitsandbytes(options: dict[str, Any]) -> Any:
    """Remove a `BitsAndBytesConfig` from the options and return it, or else None."""
    config = options.get("quantization_config")
    is_bitsandbytes = getattr(config, "load_in_4bit", False) or getattr(config, "load_in_8bit", False)
    return options.pop("quantization_config") if is_bitsandbytes else None


def _replace_gpu_options(options: dict[str, Any], *, is_on_cpu: bool) -> None:
    if is_on_cpu:
        if options.get("device_map") not in (None, "cpu"):
            print_notes(["device_map is not applied: each node places the model on its own device"])
        for name in _PLACEMENT:
            options.pop(name, None)
    # FlashAttention is replaced when the model is built. With these spellings, its weights could not stay on the hub.
    if "_attn_implementation" in options:
        options.setdefault("attn_implementation", options.pop("_attn_implementation"))
    if options.pop("use_flash_attention_2", False):
        options["attn_implementation"] = "flash_attention_2"


def _with_hub_weights(kind: Any, repository: str, options: dict[str, Any]) -> Any:
    """Return a causal language model with deferred weights, or None if it could differ from a loaded one."""
    from transformers import GenerationConfig, PreTrainedConfig

    from .hub_model import from_configuration

    if not kind.__module__.startswith("transformers.") or not kind.can_generate():
        return None
    revision = options.get("revision") or "main"
    other_options = {name: value for name, value in options.items() if name not in _HANDLED}
    config = deepcopy(options.get("config"))
    if config is None and not any(other_options.values()):
        changes = {name: value for name, value in other_options.items() if name != "quantization_config"}
        config = kind.config_class.from_pretrained(repository, revision=revision, **changes)
    if not isinstance(config, PreTrainedConfig) or config.is_encoder_decoder or any(other_options.values()):
        return None
    if (options.get("adapter_kwargs") or {}).get("_adapter_model_path"):
        return None
    if "attn_implementation" in options:
        config._attn_implementation = options["attn_implementation"]
    dtype = options.get("dtype") or options.get("torch_dtype") or "auto"
    dtype = config.dtype if dtype == "auto" else getattr(torch, dtype) if isinstance(dtype, str) else dtype
    dtype = torch.float32 if dtype == torch.float16 else dtype
    with torch.random.fork_rng(devices=[]):
        model = from_configuration(repository, kind, config, revision, dtype, take_quantization(config))
    for weight in model.parameters():
        if isinstance(weight, Placeholder):
            defer(weight, []).requires_grad_()
    with suppress(OSError):  # The file is optional.
        model.generation_config = GenerationConfig.from_pretrained(repository, revision=revision)
    return model.eval()


def _quantize(model: Any, config: Any) -> None:
    """Freeze the layers that bitsandbytes would quantize, and mark 4-bit ones and experts for NF4 on the nodes."""
    from transformers.quantizers.quantizers_utils import should_convert_module

    setattr(model, _QUANTIZED, True)
    names = {module: name for name, module in model.named_modules()}
    for layer in nf4_layers(model):
        if should_convert_module(names[layer], config.llm_int8_skip_modules):
            layer.requires_grad_(False)
            setattr(layer, BITSANDBYTES_CLASS, "Linear4bit" if config.load_in_4bit else "Linear8bitLt")
            if config.load_in_4bit:
                mark_nf4(layer.weight)
    if config.load_in_4bit:
        for module, name in nf4_experts(model):
            if should_convert_module(names[module], config.llm_int8_skip_modules):
                mark_nf4(module.get_parameter(name).requires_grad_(False))
        print_notes([f"nodes use their own NF4 in place of bitsandbytes' {config.bnb_4bit_quant_type}"])
    else:
        print_notes(["load_in_8bit is not applied: nodes keep the weights as they are stored, which takes more memory"])
