"""Implements `from_hub` and `link_to_hub`, which let nodes fetch frozen weights directly from Hugging Face."""

from __future__ import annotations

import re
import warnings
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from fnmatch import fnmatchcase
from pathlib import Path, PurePosixPath
from typing import Any, TypeVar, cast

import torch
from torch import Tensor, nn

from ...executor.data.quantized import Quantization
from ...protocol.causes import cause_of
from ...protocol.errors import LocalError, TransientError
from ...protocol.limits.data import STORED_MAX_BYTES
from ..capture.fused_layers import fuse_layers
from ..capture.loaded_tensors import LOADED
from ..capture.placeholders import LINK, Placeholder, parameters_on_meta, read_values
from ..capture.pretrained import is_pretrained
from .hub_index import PARALLEL_REQUESTS, WEIGHTS, RemoteFile, RemoteTensor, read_folder_index, read_index
from .hub_names import StoredWeight, StoredWeights, WrongCheckpoint, warn_of_unused
from .hub_weights import FLOAT_TYPES
from .quantized_checkpoint import QuantizedTensor, check_states, take_quantization

Module = TypeVar("Module", bound=nn.Module)
_LOAD_LOCALLY_FIX = "load the model yourself, and call cyxnode.link_to_hub(model, repository)"


def from_hub(
    repository: str,
    architecture: Any,
    *,
    revision: str = "main",
    weights: str = WEIGHTS,
    dtype: torch.dtype | None = None,
    load: Sequence[str] | str = (),
    **config: Any,
) -> Any:
    """Build a model whose frozen weights stay on Hugging Face: nodes download them, and this machine reads only shapes.

    `architecture` is a model class of transformers, for which `config` overrides the repository's configuration, or a
    function without arguments that builds an `nn.Module`. Without `dtype`, weights have the dtype that
    `from_pretrained` gives them, or for a function the stored one. Those whose names match a pattern in `load` are
    downloaded as float32 and can be trained. So can a head that the repository does not have, and any adapter that is
    added afterwards. `weights="folder/model.safetensors"` takes the nearest `config.json`.

    The model cannot be run on this machine, so custom backward functions and hooks are refused. Its first real step is
    the worker's trial, before you pay.

    Raises LocalError, or TransientError when the hub does not answer.
    """
    if dtype is not None and _dtype_name(dtype) not in FLOAT_TYPES:
        raise LocalError(f"{dtype!r} is not allowed", field="dtype", fix="torch.float32, bfloat16 or float16")
    for name in config.keys() & {"token", "trust_remote_code", "gguf_file", "quantization_config"}:
        if config.pop(name):
            raise LocalError("is not supported by from_hub", field=name, fix=f"leave it out, or {_LOAD_LOCALLY_FIX}")
    folder = f"{config['subfolder']}/" if config.get("subfolder") and "/" not in weights else ""
    index = _index(repository, revision, folder + weights)
    factory = getattr(architecture, "from_config", None) or getattr(architecture, "_from_config", None)
    quantization = None
    if factory is None:
        if config or not callable(architecture) or isinstance(architecture, nn.Module):
            fix = "give a model class of transformers, or a function without arguments that builds the module"
            raise LocalError("cannot be built with these arguments", field="architecture", fix=fix)
        model = _without_weights(architecture)
    else:
        file = next(iter(index.values())).file
        if "/" in weights and not config.get("subfolder"):
            config["subfolder"] = _configuration_folder(file, weights)
        settings = _configuration(architecture, file, config)
        quantization = take_quantization(settings)
        if weights == WEIGHTS and (weights_name := getattr(settings, "transformers_weights", None)):
            index = _index(repository, file.revision, folder + weights_name.removesuffix(".index.json"))
        dtype = dtype or _default_dtype(settings, index)
        model = _without_weights(lambda: factory(settings, dtype=dtype))
    _fill_weights(model, index, dtype, [load] if isinstance(load, str) else load, quantization)
    return model


def from_configuration(
    repository: str, kind: Any, config: Any, revision: str, dtype: torch.dtype | None, quantization: Quantization | None
) -> Any:
    """Build a model like `from_hub`, from a model class and a loaded configuration of Transformers.

    `repository` may be a local folder, whose weights a job then uploads as they are stored.
    """
    if Path(repository).is_dir():
        index = read_folder_index(Path(repository))
    else:
        weights = getattr(config, "transformers_weights", None) or WEIGHTS
        index = _index(repository, revision, weights.removesuffix(".index.json"))
        _configuration(kind, next(iter(index.values())).file, {})  # Refuses a repository with an adapter.
    config.name_or_path = repository
    dtype = dtype or _default_dtype(config, index)
    model = _without_weights(lambda: kind._from_config(config, dtype=dtype))
    _fill_weights(model, index, dtype, (), quantization)
    return model


def _index(repository: str, revision: str, weights: str) -> dict[str, RemoteTensor]:
    if not (index := read_index(repository, revision, weights)):
        raise LocalError(f"{repository} has no weights of a supported dtype", field="hub", fix="use another one")
    return index


def shapes_only(build: Callable[[], object]) -> nn.Module:
    """Build a model whose placeholders refer to no real file. It serves to check a job, but cannot be submitted."""
    model = _without_weights(build)
    file = RemoteFile("none/none", "0" * 40, WEIGHTS, bytes(32), STORED_MAX_BYTES, b"")
    for tensor, names in distinct_parameters(model):
        remote = RemoteTensor(file, names[0], _dtype_name(tensor.dtype), tuple(tensor.shape), 0)
        _assign(model, names, nn.Parameter(Placeholder(tensor.shape, tensor.dtype, remote, tensor.dtype), False))
    return model


def _without_weights(build: Callable[[], object]) -> nn.Module:
    """Call `build` with all parameters created on the meta device. Raises LocalError."""
    with parameters_on_meta():
        model = build()
    if not isinstance(model, nn.Module):
        raise LocalError(f"returns {type(model).__name__}", field="architecture", fix="return a torch.nn.Module")
    if callable(tie_weights := getattr(model, "tie_weights", None)):
        tie_weights()
    fuse_layers(model)
    return model


def link_to_hub(model: Module, repository: str, *, revision: str = "main", weights: str = WEIGHTS) -> Module:
    """Record that a loaded model's weights came from `repository`, and return it. Call this before adding adapters.

    A job then uploads only the weights that are trainable or differ from the repository's at submission. Raises
    LocalError, or TransientError if the hub does not respond.
    """
    checkpoint = StoredWeights(model, read_index(repository, revision, weights))
    linked_count = 0
    for tensor, names in distinct_parameters(model):
        remote = checkpoint.find(names)
        if isinstance(remote, RemoteTensor) and remote.shape == tensor.shape and remote.dtype in FLOAT_TYPES:
            setattr(tensor, LINK, remote)
            linked_count += 1
    if not linked_count:
        fix = "give the repository that it was loaded from, before adding adapters"
        raise LocalError(f"has none of the weights of {repository}", field="model", fix=fix)
    return model


def _configuration_folder(file: RemoteFile, weights: str) -> str:
    """Return the folder of the `config.json` that is nearest to a weights file, or "" for the repository's root."""
    from transformers.utils import has_file

    for folder in PurePosixPath(weights).parents[:-1]:
        try:
            if has_file(file.repository, f"{folder}/config.json", revision=file.revision, token=file.gated):
                return str(folder)
        except OSError as error:
            raise TransientError(f"{file.repository}: {cause_of(error)}") from None
    return ""


def _configuration(architecture: Any, file: RemoteFile, config: dict[str, Any]) -> Any:
    """Load the configuration as `from_pretrained` does.

    Raises LocalError if `from_pretrained` would also add an adapter.
    """
    from transformers import AutoConfig
    from transformers.utils import find_adapter_config_file

    repository = file.repository
    source = {"revision": file.revision, "token": file.gated}
    reader = getattr(architecture, "config_class", None) or AutoConfig
    safety_options = {"trust_remote_code": False} if reader is AutoConfig else {}
    settings, unknown = reader.from_pretrained(
        repository, return_unused_kwargs=True, **source, **safety_options, **config
    )
    if misspelt := sorted(unknown.keys() & config.keys()):
        raise LocalError(f"is not a setting of {repository}", field=misspelt[0], fix="see its config.json")
    if find_adapter_config_file(repository, subfolder=config.get("subfolder", ""), **source):
        message = f"{repository} has an adapter_config.json, so from_pretrained would add that adapter"
        raise WrongCheckpoint(message, field="model", fix="give its base model, or a merged one without that file")
    settings.name_or_path = repository  # peft writes it into the adapter
    return settings


def _default_dtype(settings: Any, index: Mapping[str, RemoteTensor]) -> torch.dtype:
    """Return the configuration's dtype, or else the first weight's.

    Weights are never cast to float16, because nodes do not compute in it.
    """
    floats = [index[name] for name in sorted(index) if index[name].dtype in FLOAT_TYPES]
    stored_dtype: torch.dtype = (
        getattr(torch, min(floats, key=lambda tensor: tensor.file.path).dtype) if floats else torch.float32
    )
    config_dtype: torch.dtype = (
        getattr(torch, settings.dtype) if isinstance(settings.dtype, str) else settings.dtype or stored_dtype
    )
    if config_dtype == stored_dtype or config_dtype in (torch.float32, torch.bfloat16):
        return config_dtype
    warnings.warn(
        f"weights stay {_dtype_name(stored_dtype)}, which from_pretrained would make {_dtype_name(config_dtype)}",
        stacklevel=3,
    )
    return stored_dtype


def _fill_weights(
    model: nn.Module,
    index: Mapping[str, RemoteTensor],
    dtype: torch.dtype | None,
    load: Sequence[str],
    quantization: Quantization | None,
) -> None:
    """Replace every meta parameter, and download the buffers that the repository has."""
    parameters = distinct_parameters(model)
    for pattern in load:
        if not any(fnmatchcase(name, pattern) for _, names in parameters for name in names):
            raise LocalError(f"{pattern!r} matches no weight", field="load", fix="see model.named_parameters()")
    checkpoint = StoredWeights(model, index, quantization)
    missing_names = []
    repository = next(iter(index.values())).file.repository
    _check_fit(model, checkpoint, repository)
    if checkpoint.rearranged:
        message = "is stored in a layout that only from_pretrained can convert"
        raise LocalError(message, field=f"model.{min(checkpoint.rearranged)}", fix=_LOAD_LOCALLY_FIX)
    check_states(checkpoint.find(names) for _, names in parameters)
    for tensor, tied_names in parameters:
        should_load = any(fnmatchcase(name, pattern) for name in tied_names for pattern in load)
        for names, remote in _sources(model, checkpoint, tied_names, compare=should_load):
            if _check_shape(remote, tensor, names[0]) is None or remote is None:
                missing_names += names
                continue
            if should_load and tensor.is_floating_point():
                parameter = nn.Parameter(read_values(remote).float())
            elif remote.dtype not in FLOAT_TYPES:
                parameter = nn.Parameter(read_values(remote).to(tensor.dtype), requires_grad=False)
            else:
                stored_dtype = getattr(torch, remote.dtype)
                model_dtype = (
                    _planned_dtype(model, names[0], tensor, dtype) if is_pretrained(model) else dtype or stored_dtype
                )
                if isinstance(remote, QuantizedTensor):  # A cast changes only the dtype to which nodes dequantize it.
                    stored_dtype = model_dtype
                parameter = nn.Parameter(Placeholder(remote.shape, model_dtype, remote, stored_dtype), False)
            setattr(parameter, LOADED, True)
            _assign(model, names, parameter)
    persistent = model.state_dict(keep_vars=True)
    buffers = {
        names[0]: remote
        for buffer, names in _with_names(model.named_buffers(remove_duplicate=False))
        if names[0] in persistent and (remote := _check_shape(checkpoint.find(names), buffer, names[0])) is not None
    }
    with ThreadPoolExecutor(PARALLEL_REQUESTS) as pool:  # Gemma 4 has hundreds of scalar buffers.
        for name, values in zip(buffers, pool.map(read_values, buffers.values()), strict=True):
            buffer = persistent[name]
            buffer.data = values.to(
                _planned_dtype(model, name, buffer, dtype) if is_pretrained(model) else buffer.dtype
            )
    warn_of_unused(repository, model, checkpoint.unused(model))
    if missing_names:
        _initialise_head(model, missing_names, repository)


def _sources(
    model: Any, checkpoint: StoredWeights, names: list[str], *, compare: bool
) -> list[tuple[list[str], StoredWeight | None]]:
    """Group the names of one tied weight by the stored tensor that provides their values.

    If several names are stored, `load_state_dict` keeps the last, and `from_pretrained` unties those that differ.
    Comparing them needs a download, so without `compare` they are all untied, which yields the same values.
    """
    if not is_pretrained(model):
        return [(names, checkpoint.find(names[::-1]))]
    targets = [name for name in names if name in model.all_tied_weights_keys]
    tied_names = [name for name in names if name not in targets or checkpoint.find([name]) is None]
    if (source := checkpoint.find(tied_names)) is None:
        return [(names, checkpoint.find(names))]
    untied_groups: list[tuple[list[str], StoredWeight | None]] = []
    for name in targets:
        if (stored_weight := checkpoint.find([name])) is None:
            continue
        if stored_weight is source or (compare and torch.equal(read_values(stored_weight), read_values(source))):
            tied_names.append(name)
        else:
            del model.all_tied_weights_keys[name]
            untied_groups.append(([name], stored_weight))
    return [(tied_names, source), *untied_groups]


def _planned_dtype(model: Any, name: str, tensor: Tensor, dtype: torch.dtype | None) -> torch.dtype:
    """Return the dtype that the model gave a tensor, or float32 if Transformers keeps it in float32."""
    keeps_float32 = any(re.search(pattern.replace("*", ".*"), name) for pattern in model._get_dtype_plan(dtype))
    return torch.float32 if keeps_float32 else tensor.dtype


def _check_fit(model: nn.Module, checkpoint: StoredWeights, repository: str) -> None:
    """Check the model against the checkpoint's headers, before any download.

    Only a task head may be missing, so no other weight is ever initialized randomly.
    """
    parameters = distinct_parameters(model)
    missing = {
        id(parameter): names
        for parameter, names in parameters
        if _check_shape(checkpoint.find(names), parameter, names[0]) is None
    }
    persistent = model.state_dict(keep_vars=True)
    base = getattr(model, "base_model_prefix", "")
    for buffer, names in _with_names(model.named_buffers(remove_duplicate=False)):
        if names[0] in persistent:
            _check_shape(checkpoint.find(names), buffer, names[0])
    for name in () if checkpoint.rearranged else (name for names in missing.values() for name in names):
        owner = model.get_submodule(name.rpartition(".")[0])
        is_layer = all(id(parameter) in missing for parameter in owner.parameters()) and hasattr(
            owner, "reset_parameters"
        )
        if not is_layer or not hasattr(model, base) or name.startswith(f"{base}."):
            raise WrongCheckpoint(
                f"{repository} has no weight of this name", field=f"model.{name}", fix=_LOAD_LOCALLY_FIX
            )


def _initialise_head(model: nn.Module, names: list[str], repository: str) -> None:
    """Initialize the layers of a new task head as `from_pretrained` does."""
    for path in dict.fromkeys(name.rpartition(".")[0] for name in names):
        layer: Any = model.get_submodule(path).to_empty(device="cpu").float()
        layer.reset_parameters()
        if is_pretrained(model):
            for parameter in layer.parameters():
                vars(parameter).pop(LOADED, None)
            cast(Any, model)._init_weights(layer)
    warnings.warn(f"{repository} has no {', '.join(names)}: newly initialised, in float32", stacklevel=4)


def distinct_parameters(model: nn.Module) -> list[tuple[Tensor, list[str]]]:
    """Return each parameter once, with all the names under which it is tied."""
    return _with_names(model.named_parameters(remove_duplicate=False))


def _with_names(named_tensors: Iterator[tuple[str, Tensor]]) -> list[tuple[Tensor, list[str]]]:
    """Return each distinct tensor with all its names."""
    by_id: dict[int, tuple[Tensor, list[str]]] = {}
    for name, tensor in named_tensors:
        by_id.setdefault(id(tensor), (tensor, []))[1].append(name)
    return list(by_id.values())


def _check_shape(remote: StoredWeight | None, tensor: Tensor, name: str) -> StoredWeight | None:
    if remote is not None and remote.shape != tensor.shape:
        message = f"has the shape {list(tensor.shape)}, and {remote} has {list(remote.shape)}"
        raise WrongCheckpoint(message, field=f"model.{name}", fix="build the architecture of this repository")
    return remote


def _assign(model: nn.Module, names: list[str], parameter: nn.Parameter) -> None:
    for name in names:
        path, _, attribute = name.rpartition(".")
        setattr(model.get_submodule(path), attribute, parameter)


def _dtype_name(dtype: object) -> str:
    return str(dtype).removeprefix("torch.") if isinstance(dtype, torch.dtype) else ""
