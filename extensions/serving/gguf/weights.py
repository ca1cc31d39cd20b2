"""The tensors of a folder under llama.cpp's names, read one at a time, so that no model has to fit into memory."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from functools import lru_cache, partial
from pathlib import Path
from typing import NamedTuple

import numpy as np
from gguf import MODEL_ARCH_NAMES, get_tensor_name_map
from safetensors import SafetensorError, safe_open

from ....protocol.errors import LocalError
from .architecture import CONVOLUTIONS, Architecture, Array
from .encoder import POSITIONS, EncoderShape
from .errors import NeedsGgufFile

WEIGHTS = "model*.safetensors"
_UNUSED = ("rotary_emb.inv_freq", "embeddings.position_ids", "pooler.dense.weight", "pooler.dense.bias")
"""Tensors in some checkpoints that are derived from the configuration or not used for inference."""
NOT_TEXT = re.compile(
    r"(model\.)?(vision_(tower|embedder|adapter|projection)|audio_tower|embed_(vision|audio)|multi_modal_projector|visual|mtp)\."
)
NOT_LINEAR = (*CONVOLUTIONS, "ssm_norm.weight", "ssm_a", "ssm_d", ".bias")
"""The endings of GGUF tensors that can have two dimensions without being the weight of a linear layer."""
_LAYER_TENSOR = re.compile(r"(?:model\.|backbone\.)?layers\.(\d{1,6})\.(.+?)(\.weight|\.bias|)")
_EXPERT = re.compile(r"(?<=\.experts)\.(\d{1,6})(?=\.)")


class StoredTensor(NamedTuple):
    """A tensor of a transformers checkpoint. `read` returns it as float32."""

    name: str
    shape: tuple[int, ...]
    read: Callable[[], Array]


class _Source(NamedTuple):
    """The stored tensors that make up a GGUF tensor. A layer's experts may have one part each."""

    parts: tuple[StoredTensor, ...]
    shape: tuple[int, ...]  # after slicing and stacking
    first_row: int = 0
    is_fused: bool = False  # whether the stored tensor holds both a gate and an up projection


class Weights:
    """A model's tensors in a deterministic order. Raises LocalError if they do not match the configuration."""

    def __init__(self, tensors: Iterable[StoredTensor], architecture: Architecture | EncoderShape) -> None:
        self._architecture = architecture
        self._sources = dict(sorted(_sources(tensors, architecture).items()))
        self.shapes = {name: source.shape for name, source in self._sources.items()}
        embedding = {"token_embd.weight": (architecture.vocab_size, architecture.hidden_size)}
        # Confirm the sizes in config.json before allocating anything by them.
        for name, shape in (embedding | architecture.required_shapes()).items():
            if self.shapes.get(name) != shape:
                fix = "download or save all its files again"
                raise LocalError(f"its weights do not match its config.json in {name}", field="from", fix=fix)
        self._derived = {} if isinstance(architecture, EncoderShape) else architecture.derived_tensors()
        self.shapes |= {name: array.shape for name, array in self._derived.items()}

    def stored_names(self, name: str) -> list[str]:
        """Return the names of the checkpoint's tensors from which a GGUF tensor is made."""
        return [] if name in self._derived else [part.name for part in self._sources[name].parts]

    def is_exact(self, name: str) -> bool:
        """Return whether a tensor must stay float32, although others of its kind are quantised."""
        return False

    def read(self, name: str) -> Array:
        """Return a tensor as float32, in llama.cpp's layout."""
        if name in self._derived:
            return self._derived[name]
        parts, shape, first_row, is_fused = self._sources[name]
        if isinstance(self._architecture, EncoderShape):
            return parts[0].read()[first_row : first_row + shape[0]]
        array = np.stack([part.read() for part in parts]) if len(parts) > 1 else parts[0].read()
        array = self._architecture.view_tensor(name, array, is_fused).reshape(shape)
        return np.ascontiguousarray(self._architecture.convert_tensor(name, array))

    def read_in_parts(self, name: str) -> Iterator[Array]:
        """Yield the rows of `read(name)`. A subclass may split a large tensor to save memory."""
        yield self.read(name)


def _read(path: Path, name: str) -> Array:
    import torch  # takes 200 MB, and is not needed if the converted file is cached

    with safe_open(path, framework="pt") as file:
        array: Array = file.get_tensor(name).to(torch.float32).numpy()
    return array


def _sources(tensors: Iterable[StoredTensor], architecture: Architecture | EncoderShape) -> dict[str, _Source]:
    """Return where each tensor is stored, by its GGUF name."""
    to_gguf_names = name_mapping(architecture)
    sources = {}
    experts = dict[str, dict[int, StoredTensor]]()
    for tensor in tensors:
        if tensor.name.endswith(_UNUSED) or NOT_TEXT.match(tensor.name):
            continue
        if not (gguf_names := to_gguf_names(tensor.name)):
            raise _unknown_tensor_error(tensor)
        for gguf_name in gguf_names:
            sources[gguf_name] = _source_of(tensor, gguf_name, architecture, is_fused=len(gguf_names) > 1)
            if expert := _EXPERT.search(tensor.name):
                experts.setdefault(gguf_name, {})[int(expert[1])] = tensor
    for gguf_name, parts in experts.items():
        source = sources[gguf_name]
        if any(part.shape != source.shape for part in parts.values()):
            raise _unknown_tensor_error(source.parts[0])
        sources[gguf_name] = _Source(tuple(parts[number] for number in sorted(parts)), (len(parts), *source.shape))
    if not sources:
        fix = "save it with model.save_pretrained(FOLDER), or take a GGUF file"
        raise NeedsGgufFile("it has no weights as safetensors", field="from", fix=fix)
    return sources


def _source_of(tensor: StoredTensor, name: str, architecture: Architecture | EncoderShape, is_fused: bool) -> _Source:
    shape = tensor.shape
    if isinstance(architecture, Architecture):
        try:  # A broadcast array has a shape, but takes no memory.
            shape = architecture.view_tensor(name, np.broadcast_to(np.float32(0), shape), is_fused).shape
        except (ValueError, IndexError):
            raise _unknown_tensor_error(tensor) from None
    is_stacked = name.endswith("_exps.weight") and not _EXPERT.search(tensor.name)
    if len(shape) not in ((3,) if is_stacked else (1, 2)):
        raise _unknown_tensor_error(tensor)
    if name == POSITIONS and isinstance(architecture, EncoderShape):
        first_row = architecture.unused_positions
        return _Source((tensor,), (min(shape[0] - first_row, architecture.context), *shape[1:]), first_row)
    return _Source((tensor,), shape, is_fused=is_fused)


def _unknown_tensor_error(tensor: StoredTensor) -> LocalError:
    fix = "use a plain model of its family, as save_pretrained writes it"
    return LocalError(f"it has {tensor.name[:80]!r}, which its architecture lacks", field="from", fix=fix)


_tensor_name_map = lru_cache(maxsize=1)(get_tensor_name_map)  # A model and its adapter need the same one.


def name_mapping(architecture: Architecture | EncoderShape) -> Callable[[str], list[str]]:
    """Return the function that gives llama.cpp's names for a tensor: two for a fused one, none for an unknown one."""
    layer_tensors = architecture.layer_tensors() if isinstance(architecture, Architecture) else {}
    named_like = architecture.NAMED_LIKE if isinstance(architecture, Architecture) else ""
    kind = next(arch for arch, name in MODEL_ARCH_NAMES.items() if name == (named_like or architecture.NAME))
    name_map = _tensor_name_map(kind, architecture.num_hidden_layers)

    def gguf_names(name: str) -> list[str]:
        name = _EXPERT.sub("", name.removeprefix("bert.").removeprefix("roberta.")).replace("language_model.", "")
        match = _LAYER_TENSOR.fullmatch(name)
        if match and match[2] in layer_tensors and int(match[1]) < architecture.num_hidden_layers:
            block, module, suffix = match.groups()
            entry = layer_tensors[module]
            stems = (entry,) if isinstance(entry, str) else entry
            return [f"blk.{int(block)}.{stem.removesuffix(suffix)}{suffix}" for stem in stems]
        name = name.replace(".dt_bias", ".dt_proj.bias") + (".weight" if name.endswith(".layer_scalar") else "")
        gguf_name = name_map.get_name(name, try_suffixes=(".weight", ".bias"))
        return [gguf_name] if gguf_name else []

    return gguf_names


def stored_tensors(folder: Path) -> Iterator[StoredTensor]:
    """Yield the tensors of a folder's safetensors files. Raises LocalError if one is damaged."""
    for path in sorted(folder.glob(WEIGHTS)):
        try:
            with safe_open(path, framework="np") as file:
                shapes = {name: tuple(file.get_slice(name).get_shape()) for name in sorted(file.keys())}
        except (SafetensorError, OSError) as error:
            problem = f"{path.name} is not a safetensors file: {error}"
            raise LocalError(problem, field="from", fix="save it again") from None
        yield from (StoredTensor(name, shape, partial(_read, path, name)) for name, shape in shapes.items())
