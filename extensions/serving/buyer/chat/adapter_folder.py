"""Checks a PEFT folder, and describes it as a node needs it. The node checks the tensors against the base model."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path
from typing import Annotated

import msgspec

from .....common.files import read_or_map
from .....common.text import plain, size_text
from .....prepare.finetuning.saved_adapter import PICKLED_WEIGHTS, SavedAdapter, adapter_error
from .....prepare.finetuning.settings import CONFIG, WEIGHTS
from .....prepare.finetuning.text_aliases import without_aliases
from .....prepare.readers.default_system import split_default_system
from .....protocol.envelope.cid import cid_of
from .....protocol.errors import LocalError
from .....protocol.hub import REPOSITORY_PATTERN
from .....protocol.limits.hosting import ADAPTER_MAX_BYTES, ADAPTER_RANK_MAX
from .....protocol.limits.shared import MICRO
from .....protocol.messages.hosting import HubModel
from .....protocol.units import Buffer
from ...router.providers import HostedModel
from .local_base import LOCAL_BASE_NAME, read_local_base

OWNER_FIX = "a node's owner can serve it with `cyxnode models add NAME --from PATH`"
_LORA_TENSOR = re.compile(r"(.+)\.lora_[AB]\.weight")
_Alpha = Annotated[float, msgspec.Meta(gt=0, le=MICRO)]


class _Config(msgspec.Struct, frozen=True):
    lora_alpha: _Alpha
    alpha_pattern: dict[str, _Alpha] = {}
    r: int = 8
    rank_pattern: dict[str, int] = {}
    use_rslora: bool = False
    base_model_name_or_path: str = ""
    revision: str = ""


def read_adapter(folder: Path, name: str, *, allows_local_base: bool = True) -> HostedModel:
    """Read the adapter that the user calls `name`. Raises LocalError if no node could serve it."""
    _check_is_adapter(folder)
    saved = SavedAdapter(folder)
    try:
        config = msgspec.convert(saved.plain_lora_settings(OWNER_FIX), _Config)
        base, base_paths = _read_base(saved, config, allows_local_base=allows_local_base)
        weights = _read_weights(folder)
        layer_alphas = _layer_alphas(_checked_ranks(weights), config)
    except (msgspec.ValidationError, re.error) as error:
        raise adapter_error(f"{CONFIG} is invalid", error) from None
    trained_stops = saved.prompting.stop_tokens if saved.prompting else ()
    # The system message goes into each task, since a node runs a process of its own for each template.
    system, template = split_default_system(saved.default_template())
    adapter = {
        "weights": cid_of(weights),
        "size": len(weights),
        "alpha_micro": round(config.lora_alpha * MICRO),
        "layer_alphas_micro": layer_alphas,
        "rslora": config.use_rslora,
        "nf4": saved.quantization.precision if saved.quantization else None,
        "chat_template": template,
        "bos_token": saved.special_token("bos_token"),
        "eos_token": saved.special_token("eos_token"),
        "stop_tokens": (*saved.stop_token_ids, *trained_stops),
    }
    if saved.quantization and saved.quantization.experts:
        adapter["nf4_experts"] = True
    try:
        model = msgspec.convert(base | {"adapter": adapter}, HubModel)
    except msgspec.ValidationError as error:
        raise adapter_error("nodes do not accept its settings", error, OWNER_FIX) from None
    thinking = saved.prompting.template_arguments.get("enable_thinking") if saved.prompting else None
    thinking = thinking if isinstance(thinking, bool) else msgspec.UNSET
    return HostedModel(name, model, weights, thinking, base_paths=base_paths, system=system)


def base_of(model: HostedModel) -> HostedModel:
    """Return the model on which an adapter was trained.

    A node rounds a base to NF4 only for an adapter. That base is therefore requested with an adapter of zeros, and so
    shares its loaded weights with the trained one. The zeros have a fixed rank and scale, so that runs which differ in
    those have the same base, and an evaluation asks it once.
    """
    adapter = model.source.adapter
    if adapter is None or adapter.nf4 is None:
        return replace(model, source=msgspec.structs.replace(model.source, adapter=None), weights=b"")

    import numpy as np

    from .....executor.data.tensors import locate_tensors, write_tensors

    zeros = {
        name: np.zeros((1, tensor.shape[1]) if name.endswith(".lora_A.weight") else (tensor.shape[0], 1), np.float32)
        for name, tensor in locate_tensors(model.weights, len(model.weights)).items()
    }
    weights = write_tensors(zeros)
    adapter = msgspec.structs.replace(
        adapter, weights=cid_of(weights), size=len(weights), alpha_micro=MICRO, layer_alphas_micro=(), rslora=False
    )
    return replace(model, source=msgspec.structs.replace(model.source, adapter=adapter), weights=weights)


def _check_is_adapter(path: Path) -> None:
    if os.path.isfile(path / CONFIG):
        return
    fix = "give the folder that `cyxnode finetune` or PEFT's save_pretrained wrote"
    if not os.path.exists(path):
        raise LocalError(f"{plain(str(path))[:200]} does not exist", field="model", fix=fix)
    if path.suffix == ".gguf" or any(path.glob("*.gguf")):
        raise LocalError(f"{path} is GGUF, which nodes do not accept from a buyer", field="model", fix=OWNER_FIX)
    if os.path.isfile(path / "config.json"):
        raise LocalError(f"{path} is a whole model, and not an adapter", field="model", fix=OWNER_FIX)
    if checkpoints := sorted(path.glob(f"checkpoint-*/{CONFIG}")):
        fix = f"give one of its checkpoints, such as {checkpoints[-1].parent}"
    raise LocalError(f"{path} is not a folder with {CONFIG}", field="model", fix=fix)


def _read_base(
    saved: SavedAdapter, config: _Config, *, allows_local_base: bool
) -> tuple[dict[str, object], dict[str, Path]]:
    """Return the fields of `HubModel` that name an adapter's base, and the paths of a local base by CID."""
    base = config.base_model_name_or_path
    if re.match(REPOSITORY_PATTERN, base):
        return {"repository": base, "revision": config.revision or "main"}, {}
    if base and allows_local_base and (files := saved.base_files()):
        uploaded, paths = read_local_base(Path(os.path.expanduser(base)), files)
        return {"repository": LOCAL_BASE_NAME, "uploaded": uploaded}, paths
    problem = "it names no base model"
    if base:
        problem = f"its base model {plain(base)[:200]} is neither on the hub nor a folder that `finetune` has recorded"
    fix = f"set base_model_name_or_path in {CONFIG} to OWNER/NAME on Hugging Face; otherwise {OWNER_FIX}"
    raise LocalError(problem, field="adapter", fix=fix)


def _read_weights(folder: Path) -> Buffer:
    path = folder / WEIGHTS
    if not path.is_file() and (folder / PICKLED_WEIGHTS).exists():
        fix = "save it again with save_pretrained(..., safe_serialization=True)"
        raise LocalError(f"{PICKLED_WEIGHTS} is a pickle, which nodes do not accept", field="adapter", fix=fix)
    if not path.is_file():
        raise LocalError(f"{folder} has no {WEIGHTS}", field="adapter", fix="copy or save the adapter again")
    try:
        weights = _without_aliases(read_or_map(path))
    except OSError as error:
        raise adapter_error(f"{WEIGHTS} cannot be read", error) from None
    if len(weights) > ADAPTER_MAX_BYTES:
        problem = f"has {size_text(len(weights))}, and nodes accept {size_text(ADAPTER_MAX_BYTES)}"
        raise LocalError(problem, field="adapter", fix=OWNER_FIX)
    return weights


def _without_aliases(weights: Buffer) -> Buffer:
    """Return a weights file that has each tensor once, as nodes expect. `_checked_ranks` reports a damaged one."""
    from .....executor.data.tensors import BadTensors, read_tensors, write_tensors  # An idle gateway has no NumPy.

    try:
        tensors = read_tensors(weights)
    except BadTensors:
        return weights
    distinct_tensors = without_aliases(tensors)
    return weights if len(distinct_tensors) == len(tensors) else write_tensors(distinct_tensors)


def _checked_ranks(weights: Buffer) -> dict[str, int]:
    """Return the rank of each layer. Raises LocalError unless the file has only finite LoRA matrices."""
    import numpy as np  # An idle gateway does not load it.

    from .....executor.data.tensors import BadTensors, locate_tensors

    try:
        tensors = locate_tensors(weights, len(weights))
    except BadTensors as error:
        raise adapter_error(f"{WEIGHTS} is not valid safetensors", error) from None
    ranks = {}
    for name, tensor in tensors.items():
        match = _LORA_TENSOR.fullmatch(name)
        if match is None or not tensor.is_float or len(tensor.shape) != 2:
            raise LocalError(f"{name[:120]!r} is not a LoRA matrix of a linear layer", field="adapter", fix=OWNER_FIX)
        if not np.isfinite(tensor.read(weights)).all():
            fix = "use an earlier checkpoint, or train it again"
            raise LocalError(f"{name[:120]!r} has NaN or infinity", field="adapter", fix=fix)
        if name.endswith(".lora_A.weight"):
            ranks[match[1]] = tensor.shape[0]
    if not ranks:
        raise LocalError(f"{WEIGHTS} has no LoRA layers", field="adapter", fix="save the adapter again")
    if (rank := max(ranks.values())) > ADAPTER_RANK_MAX:
        raise LocalError(f"has rank {rank}, and nodes accept {ADAPTER_RANK_MAX}", field="adapter", fix=OWNER_FIX)
    return ranks


def _layer_alphas(ranks: dict[str, int], config: _Config) -> list[tuple[str, int]]:
    """Return the layers with an alpha of their own. Raises LocalError if `config` belongs to other weights."""
    alphas = []
    for layer, rank in sorted(ranks.items()):
        configured_rank = config.rank_pattern.get(_pattern_for(layer, config.rank_pattern), config.r)
        if rank != configured_rank:
            problem = f"{layer[:120]!r} has rank {rank}, but {CONFIG} says {configured_rank}"
            raise LocalError(problem, field="adapter", fix="copy or save the adapter again")
        if pattern := _pattern_for(layer, config.alpha_pattern):
            alphas.append((layer, round(config.alpha_pattern[pattern] * MICRO)))
    return alphas


def _pattern_for(layer: str, patterns: Iterable[str]) -> str:
    """Return the first regular expression that matches the last parts of a layer's name, as in PEFT, or else ""."""
    module = layer.removeprefix("base_model.model.")
    return next((pattern for pattern in patterns if re.search(rf"(?:^|\.)(?:{pattern})$", module)), "")
