"""`from_hub` and `link_to_hub`: models whose frozen weights nodes fetch from Hugging Face, and not from the buyer."""

from __future__ import annotations

import warnings
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from fnmatch import fnmatchcase
from typing import Any, TypeVar

import torch
from torch import Tensor, nn
from torch.nn.modules.module import register_module_parameter_registration_hook

from ...executor.capture.placeholders import Placeholder
from ...protocol.errors import LocalError
from ...protocol.limits.data import STORED_MAX_BYTES
from .fused_layers import fuse_layers
from .hub_index import PARALLEL_REQUESTS, WEIGHTS, RemoteFile, RemoteTensor, read_index
from .hub_names import StoredWeight, StoredWeights, WrongCheckpoint
from .hub_weights import FLOAT_TYPES, LINK

Module = TypeVar("Module", bound=nn.Module)
_LOAD_IT = "load the model yourself, and call cyxnode.link_to_hub(model, repository)"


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
    function without arguments that builds an `nn.Module`. Weights keep their stored dtype unless `dtype` is given.
    Those whose names match a pattern in `load` are downloaded as float32 and can be trained. So can a head that the
    repository does not have, and any adapter that is added afterwards. The model cannot be run on this machine.

    Raises LocalError, or TransientError when the hub does not answer.
    """
    if dtype is not None and _name(dtype) not in FLOAT_TYPES:
        raise LocalError(f"{dtype!r} is not allowed", field="dtype", fix="torch.float32, bfloat16 or float16")
    index = read_index(repository, revision, weights)
    if not index:
        raise LocalError(f"{repository} has no weights of a supported dtype", field="hub", fix="use another one")
    build = _builder(architecture, repository, index, dtype, config)
    model = _without_weights(build)
    _fill(model, index, dtype, [load] if isinstance(load, str) else load)
    return model


def shapes_only(build: Callable[[], object]) -> nn.Module:
    """What `build` returns, with placeholders that name no real file: to check a job, never to order it."""
    model, file = _without_weights(build), RemoteFile("none/none", "0" * 40, WEIGHTS, bytes(32), STORED_MAX_BYTES, b"")
    for tensor, names in _with_names(model.named_parameters(remove_duplicate=False)):
        remote = RemoteTensor(file, names[0], _name(tensor.dtype), tuple(tensor.shape), 0)
        _assign(model, names, nn.Parameter(Placeholder(tensor.shape, tensor.dtype, remote, tensor.dtype), False))
    return model


def _without_weights(build: Callable[[], object]) -> nn.Module:
    """What `build` returns, with its parameters on the meta device. Raises LocalError."""
    with _parameters_on_meta():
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
    checkpoint, linked = StoredWeights(model, read_index(repository, revision, weights)), 0
    for tensor, names in _with_names(model.named_parameters(remove_duplicate=False)):
        remote = checkpoint.find(names)
        if isinstance(remote, RemoteTensor) and remote.shape == tensor.shape and remote.dtype in FLOAT_TYPES:
            setattr(tensor, LINK, remote)
            linked += 1
    if not linked:
        fix = "give the repository that it was loaded from, before adding adapters"
        raise LocalError(f"has none of the weights of {repository}", field="model", fix=fix)
    return model


def _builder(
    architecture: Any,
    repository: str,
    index: Mapping[str, RemoteTensor],
    dtype: torch.dtype | None,
    config: dict[str, Any],
) -> Callable[[], object]:
    make = getattr(architecture, "from_config", None) or getattr(architecture, "_from_config", None)
    if make is None:
        if config or not callable(architecture) or isinstance(architecture, nn.Module):
            fix = "give a model class of transformers, or a function without arguments that builds the module"
            raise LocalError("cannot be built with these arguments", field="architecture", fix=fix)
        return lambda: architecture()
    from transformers import AutoConfig

    largest = max(index.values(), key=lambda one: one.nbytes)
    settings, unknown = AutoConfig.from_pretrained(
        repository,
        revision=largest.file.revision,
        token=largest.file.gated,
        trust_remote_code=False,
        return_unused_kwargs=True,
        **config,
    )
    if misspelt := sorted(unknown.keys() & config.keys()):
        raise LocalError(f"is not a setting of {repository}", field=misspelt[0], fix="see its config.json")
    settings.name_or_path = repository  # peft writes it into the adapter
    return lambda: make(settings, dtype=dtype or getattr(torch, largest.dtype))


@contextmanager
def _parameters_on_meta() -> Iterator[None]:
    """Parameters lose their memory before they are initialised. Buffers stay real: no checkpoint has some of them."""

    def to_meta(module: nn.Module, name: str, parameter: nn.Parameter) -> nn.Parameter | None:
        return None if parameter.is_meta else nn.Parameter(parameter.to("meta"), parameter.requires_grad)

    with register_module_parameter_registration_hook(to_meta):  # type: ignore[arg-type]
        yield


def _fill(model: nn.Module, index: Mapping[str, RemoteTensor], dtype: torch.dtype | None, load: Sequence[str]) -> None:
    """Replace every meta parameter, and download the buffers that the repository has."""
    parameters = _with_names(model.named_parameters(remove_duplicate=False))
    for pattern in load:
        if not any(fnmatchcase(name, pattern) for _, names in parameters for name in names):
            raise LocalError(f"{pattern!r} matches no weight", field="load", fix="see model.named_parameters()")
    checkpoint, new = StoredWeights(model, index), []
    if checkpoint.rearranged:
        message = "is stored in a layout that only from_pretrained can convert"
        raise LocalError(message, field=f"model.{min(checkpoint.rearranged)}", fix=_LOAD_IT)
    for tensor, names in parameters:
        remote = _checked(checkpoint.find(names), tensor, names[0])
        if remote is None:
            new += names
        elif remote.dtype not in FLOAT_TYPES:
            _assign(model, names, nn.Parameter(_downloaded(remote), requires_grad=False))
        elif any(fnmatchcase(name, pattern) for name in names for pattern in load):
            _assign(model, names, nn.Parameter(_downloaded(remote).float()))
        else:
            stored = getattr(torch, remote.dtype)
            _assign(model, names, nn.Parameter(Placeholder(remote.shape, dtype or stored, remote, stored), False))
    persistent = model.state_dict(keep_vars=True)
    buffers = {
        buffer: remote
        for buffer, names in _with_names(model.named_buffers(remove_duplicate=False))
        if names[0] in persistent and (remote := _checked(checkpoint.find(names), buffer, names[0])) is not None
    }
    with ThreadPoolExecutor(PARALLEL_REQUESTS) as pool:  # Gemma 4 has hundreds of buffers of one number
        for buffer, values in zip(buffers, pool.map(_downloaded, buffers.values()), strict=True):
            buffer.copy_(values)
    if new:
        _initialise_head(model, new, next(iter(index.values())).file.repository)


def _initialise_head(model: nn.Module, names: list[str], repository: str) -> None:
    """As `from_pretrained` does for a new task. A weight missing anywhere else is an error, never random numbers."""
    base = getattr(model, "base_model_prefix", "")
    for name in names:
        owner = model.get_submodule(name.rpartition(".")[0])
        whole = all(one.is_meta for one in owner.parameters())
        if (
            not hasattr(model, base)
            or name.startswith(f"{base}.")
            or not whole
            or not hasattr(owner, "reset_parameters")
        ):
            raise WrongCheckpoint(f"{repository} has no weight of this name", field=f"model.{name}", fix=_LOAD_IT)
    for path in dict.fromkeys(name.rpartition(".")[0] for name in names):
        layer: Any = model.get_submodule(path).to_empty(device="cpu").float()
        layer.reset_parameters()
    warnings.warn(f"{repository} has no {', '.join(names)}: newly initialised, in float32", stacklevel=4)


def _with_names(named: Iterator[tuple[str, Tensor]]) -> list[tuple[Tensor, list[str]]]:
    """Each tensor once, with all names that it has."""
    found: dict[int, tuple[Tensor, list[str]]] = {}
    for name, tensor in named:
        found.setdefault(id(tensor), (tensor, []))[1].append(name)
    return list(found.values())


def _checked(remote: StoredWeight | None, tensor: Tensor, name: str) -> StoredWeight | None:
    if remote is not None and remote.shape != tensor.shape:
        message = f"has the shape {list(tensor.shape)}, and {remote} has {list(remote.shape)}"
        raise WrongCheckpoint(message, field=f"model.{name}", fix="build the architecture of this repository")
    return remote


def _assign(model: nn.Module, names: list[str], parameter: nn.Parameter) -> None:
    for name in names:
        path, _, last = name.rpartition(".")
        setattr(model.get_submodule(path), last, parameter)


def _downloaded(remote: StoredWeight) -> Tensor:
    dtype, data = getattr(torch, remote.dtype), bytearray().join(part.download() for part in remote.parts)
    if not data:
        return torch.empty(remote.shape, dtype=dtype)
    return torch.frombuffer(data, dtype=dtype).reshape(remote.shape)


def _name(dtype: object) -> str:
    return str(dtype).removeprefix("torch.") if isinstance(dtype, torch.dtype) else ""
