"""The tensors of a folder under llama.cpp's names, read one at a time, so that no model has to fit into memory."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import numpy as np
from gguf import MODEL_ARCH_NAMES, get_tensor_name_map
from safetensors import SafetensorError, safe_open

from ....protocol.errors import LocalError
from .architecture import Architecture, Array
from .encoder import POSITIONS, EncoderShape

WEIGHTS = "model*.safetensors"
_UNUSED = ("rotary_emb.inv_freq", "embeddings.position_ids", "pooler.dense.weight", "pooler.dense.bias")
"""What some files hold though it follows from the rest, or no text goes through it."""
_NOT_TEXT = re.compile(r"(model\.)?((vision|audio)_tower|embed_(vision|audio)|multi_modal_projector|visual|mtp)\.")
_EXPERT = re.compile(r"(?<=\.experts)\.(\d{1,6})(?=\.)")


class _Source(NamedTuple):
    """Where a tensor is stored. That of a layer's experts has one part for each of them."""

    parts: tuple[tuple[Path, str], ...]
    shape: tuple[int, ...]  # of what is taken
    first: int = 0  # the first row that is taken


class Weights:
    """The tensors of a folder, always in the same order. Raises LocalError, field 'from'."""

    def __init__(self, folder: Path, architecture: Architecture | EncoderShape) -> None:
        self._architecture = architecture
        self._sources = dict(sorted(_sources(folder, architecture).items()))
        self.shapes = {name: source.shape for name, source in self._sources.items()}
        embedding = {"token_embd.weight": (architecture.vocab_size, architecture.hidden_size)}
        # before anything is made as large as config.json says
        for name, shape in (embedding | architecture.required_shapes()).items():
            if self.shapes.get(name) != shape:
                fix = "download or save all its files again"
                raise LocalError(f"its weights do not match its config.json in {name}", field="from", fix=fix)
        self._derived = {} if isinstance(architecture, EncoderShape) else architecture.derived_tensors()
        self.shapes |= {name: array.shape for name, array in self._derived.items()}

    def __iter__(self) -> Iterator[Array]:
        """Each as float32, in the order of `shapes`."""
        for name, (parts, shape, first) in self._sources.items():
            arrays = [_read(*part) for part in parts]
            array = (np.stack(arrays) if len(shape) == 3 else arrays[0])[first : first + shape[0]].reshape(shape)
            if not isinstance(self._architecture, EncoderShape):
                array = self._architecture.converted(name, array)
            yield np.ascontiguousarray(array)
        yield from self._derived.values()


def _read(path: Path, name: str) -> Array:
    import torch  # 200 MB, which nobody needs whose file is written already

    with safe_open(path, framework="pt") as file:
        array: Array = file.get_tensor(name).to(torch.float32).numpy()
    return array


def _sources(folder: Path, architecture: Architecture | EncoderShape) -> dict[str, _Source]:
    """Of each tensor, by llama.cpp's name."""
    kind = next(one for one, name in MODEL_ARCH_NAMES.items() if name == architecture.NAME)
    names = get_tensor_name_map(kind, architecture.num_hidden_layers)
    found = {}
    experts = dict[str, dict[int, tuple[Path, str]]]()
    for path, name, shape in _stored(folder):
        if name.endswith(_UNUSED) or _NOT_TEXT.match(name):
            continue
        known = names.get_name(_plain_name(name), try_suffixes=(".weight", ".bias"))
        if known is not None and known.endswith("ssm_conv1d.weight"):
            shape = (*shape[:1], *shape[2:])  # one filter for each channel
        if known is None or len(shape) not in (1, 2):
            fix = "use a plain model of its family, as save_pretrained writes it"
            raise LocalError(f"it has {name[:80]!r}, which its architecture lacks", field="from", fix=fix)
        found[known] = _Source(((path, name),), shape)
        if known == POSITIONS and isinstance(architecture, EncoderShape):
            first = architecture.unused_positions
            found[known] = _Source(((path, name),), (min(shape[0] - first, architecture.context), *shape[1:]), first)
        elif expert := _EXPERT.search(name):
            experts.setdefault(known, {})[int(expert[1])] = path, name
    for known, parts in experts.items():
        found[known] = _Source(tuple(parts[number] for number in sorted(parts)), (len(parts), *found[known].shape))
    if not found:
        fix = "save it with model.save_pretrained(FOLDER), or take a GGUF file"
        raise LocalError("it has no weights as safetensors", field="from", fix=fix)
    return found


def _plain_name(name: str) -> str:
    """As the `gguf` package knows it."""
    name = _EXPERT.sub("", name.removeprefix("bert.").removeprefix("roberta.")).replace("language_model.", "")
    return name.replace(".dt_bias", ".dt_proj.bias") + (".weight" if name.endswith(".layer_scalar") else "")


def _stored(folder: Path) -> Iterator[tuple[Path, str, tuple[int, ...]]]:
    for path in sorted(folder.glob(WEIGHTS)):
        try:
            with safe_open(path, framework="np") as file:
                shapes = {name: tuple(file.get_slice(name).get_shape()) for name in sorted(file.keys())}
        except (SafetensorError, OSError) as error:
            problem = f"{path.name} is not a safetensors file: {error}"
            raise LocalError(problem, field="from", fix="save it again") from None
        yield from ((path, name, shape) for name, shape in shapes.items())
