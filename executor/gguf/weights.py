"""The tensors of a folder under llama.cpp's names, read one at a time, so that no model has to fit into memory."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from pathlib import Path
from typing import NamedTuple

import numpy as np
from gguf import MODEL_ARCH_NAMES, get_tensor_name_map
from safetensors import SafetensorError, safe_open

from ...protocol.errors import LocalError
from .architecture import Architecture, Array
from .encoder import POSITIONS, EncoderShape
from .errors import NeedsGgufFile

WEIGHTS = "model*.safetensors"
_UNUSED = ("rotary_emb.inv_freq", "embeddings.position_ids", "pooler.dense.weight", "pooler.dense.bias")
"""Tensors in some checkpoints that are derived from the configuration or not used for inference."""
NOT_TEXT = re.compile(r"(model\.)?((vision|audio)_tower|embed_(vision|audio)|multi_modal_projector|visual|mtp)\.")
_EXPERT = re.compile(r"(?<=\.experts)\.(\d{1,6})(?=\.)")


class StoredTensor(NamedTuple):
    """A tensor of a transformers checkpoint. `read` returns it as float32."""

    name: str
    shape: tuple[int, ...]
    read: Callable[[], Array]


class _Source(NamedTuple):
    """The stored tensors that make up a GGUF tensor. A layer's experts have one part each."""

    parts: tuple[StoredTensor, ...]
    shape: tuple[int, ...]  # after slicing and stacking
    first_row: int = 0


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
        parts, shape, first_row = self._sources[name]
        array = np.stack([part.read() for part in parts]) if len(shape) == 3 else parts[0].read()
        array = array[first_row : first_row + shape[0]].reshape(shape)
        if not isinstance(self._architecture, EncoderShape):
            array = self._architecture.convert_tensor(name, array)
        return np.ascontiguousarray(array)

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
    to_gguf_name = name_mapping(architecture)
    sources = {}
    experts = dict[str, dict[int, StoredTensor]]()
    for tensor in tensors:
        name, shape, _ = tensor
        if name.endswith(_UNUSED) or NOT_TEXT.match(name):
            continue
        gguf_name = to_gguf_name(name)
        if gguf_name is not None and gguf_name.endswith("ssm_conv1d.weight"):
            shape = (*shape[:1], *shape[2:])  # one filter for each channel
        if gguf_name is None or len(shape) not in (1, 2):
            fix = "use a plain model of its family, as save_pretrained writes it"
            raise LocalError(f"it has {name[:80]!r}, which its architecture lacks", field="from", fix=fix)
        sources[gguf_name] = _Source((tensor,), shape)
        if gguf_name == POSITIONS and isinstance(architecture, EncoderShape):
            first_row = architecture.unused_positions
            sources[gguf_name] = _Source(
                (tensor,), (min(shape[0] - first_row, architecture.context), *shape[1:]), first_row
            )
        elif expert := _EXPERT.search(name):
            experts.setdefault(gguf_name, {})[int(expert[1])] = tensor
    for gguf_name, parts in experts.items():
        sources[gguf_name] = _Source(
            tuple(parts[number] for number in sorted(parts)), (len(parts), *sources[gguf_name].shape)
        )
    if not sources:
        fix = "save it with model.save_pretrained(FOLDER), or take a GGUF file"
        raise NeedsGgufFile("it has no weights as safetensors", field="from", fix=fix)
    return sources


def name_mapping(architecture: Architecture | EncoderShape) -> Callable[[str], str | None]:
    """Return the function that gives llama.cpp's name for a tensor of transformers, or None if it has none."""
    kind = next(arch for arch, name in MODEL_ARCH_NAMES.items() if name == architecture.NAME)
    name_map = get_tensor_name_map(kind, architecture.num_hidden_layers)
    return lambda name: name_map.get_name(_plain_name(name), try_suffixes=(".weight", ".bias"))


def _plain_name(name: str) -> str:
    """Normalize a tensor's name to the form that the `gguf` package can map."""
    name = _EXPERT.sub("", name.removeprefix("bert.").removeprefix("roberta.")).replace("language_model.", "")
    return name.replace(".dt_bias", ".dt_proj.bias") + (".weight" if name.endswith(".layer_scalar") else "")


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
