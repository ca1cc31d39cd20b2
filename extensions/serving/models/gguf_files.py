"""Checks that the shards and the vision projector of a GGUF model belong together, before the model is added."""

from __future__ import annotations

from pathlib import Path

from ....executor.data.gguf_header import GgufHeader, read_gguf_header
from ....executor.limits import GGUF_SHARDS_MAX
from ....protocol.errors import LocalError
from ..gguf.shards import shard_names


def model_shards(path: Path) -> tuple[Path, ...]:
    """Return the absolute paths of a model's GGUF files in order, given any of them. Raises LocalError."""
    header = read_gguf_header(path)
    if header.is_projector:
        fix = "give the language model with --from, and this file with --mmproj"
        raise LocalError(f"{path} is a projector, not a language model", field="from", fix=fix)
    count = header.shards
    if count == 1:
        return (path.resolve(),)
    if count > GGUF_SHARDS_MAX:
        problem = f"{path} is one of {count} shards, and at most {GGUF_SHARDS_MAX} are supported"
        raise LocalError(problem, field="from", fix="merge them with llama-gguf-split --merge")
    names = shard_names(path.name)
    if len(names) != count:
        fix = f"name the shards NAME-00001-of-{count:05}.gguf and so on"
        raise LocalError(f"{path} is one of {count} shards, but its name does not say so", field="from", fix=fix)
    # The files may be links, as in Hugging Face's cache. Resolving them would lose the names that llama.cpp needs.
    shards = tuple(path.parent.resolve() / name for name in names)
    for index, shard in enumerate(shards):
        if not shard.exists():
            raise LocalError(f"{shard} is missing", field="from", fix=f"put all {count} shards into one folder")
        shard_header = read_gguf_header(shard)
        if (shard_header.shard_index, shard_header.shards) != (index, count):
            problem = f"{shard} contains shard {shard_header.shard_index + 1} of {shard_header.shards}"
            raise LocalError(problem, field="from", fix="download it again")
    return shards


def check_projector(path: Path, model: GgufHeader) -> None:
    """Raise LocalError unless `path` is a vision projector and the model generates text.

    Whether their sizes match depends on the family, so llama.cpp checks that when it loads them.
    """
    if not read_gguf_header(path).encodes_images:
        fix = "give the model's mmproj file, which is published beside its GGUF files"
        raise LocalError(f"{path} is not a vision projector", field="mmproj", fix=fix)
    if model.dimensions:
        raise LocalError("does not apply to an embedding model", field="mmproj", fix="leave it out")
