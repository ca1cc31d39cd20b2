"""Resolves the model source that an operator names to a local GGUF file."""

from __future__ import annotations

import re
from collections.abc import Callable
from pathlib import Path

from ....common.hints import extra_command
from ....protocol.errors import LocalError
from .published import parse_published, select_files, select_projector
from .shards import shard_names

K_QUANTS = ("Q6_K", "Q5_K_M", "Q4_K_M")
QUANTISATIONS = ("Q8_0", *K_QUANTS, "Q5_1", "Q5_0", "Q4_1", "Q4_0", "BF16", "F16", "F32")
"""The supported weight formats. The first is the default; smaller ones are faster and less accurate."""
FILES = "gguf"  # folder of --home for converted models, which all nodes of the home share
_REPOSITORY = re.compile(r"([\w-][\w.-]*/[\w-][\w.-]*)(?:/([\w./-]+\.gguf))?", re.ASCII)


def is_server(source: str) -> bool:
    """Return whether `source` is the URL of a model server."""
    return source.startswith(("http://", "https://"))


def is_hub_file(source: str) -> bool:
    """Return whether `source` has the form OWNER/NAME/FILE.gguf."""
    match = _REPOSITORY.fullmatch(source)
    return match is not None and match[2] is not None


def gguf_file(
    source: str, cache_folder: Path, on_progress: Callable[[str], None], quantisation: str = QUANTISATIONS[0]
) -> Path:
    """Return the GGUF file for `source`, downloading and converting it if necessary.

    `source` is a local file, a local `transformers` folder, OWNER/NAME, OWNER/NAME/FILE.gguf or hf.co/OWNER/NAME:TAG.
    Converted files go to `cache_folder`, and slow steps are announced to `on_progress`. Raises LocalError, or
    TransientError if huggingface.co does not answer.
    """
    local_path = Path(source).expanduser()
    if local_path.is_file():
        return local_path
    published = None if local_path.is_dir() else parse_published(source, "from")
    match = _REPOSITORY.fullmatch(published[0] if published else source)
    if not local_path.is_dir() and match is None:
        fix = "give a GGUF file, a folder, or a Hugging Face repository as OWNER/NAME"
        raise LocalError(f"{source[:200]} does not exist", field="from", fix=fix)
    try:
        from .fetching import fetch_repository, list_files
        from .weights import WEIGHTS
        from .writing import CONFIG_FILES, check_convertible, convert_cached
    except ImportError as error:
        raise LocalError(f"needs {error.name}", field="from", fix=extra_command("llama")) from None
    if local_path.is_dir():
        return convert_cached(local_path, local_path.resolve().name, cache_folder, quantisation)
    assert match is not None
    repository, file = match.groups()
    if published is not None:
        paths = list_files(repository)
        file = select_files(repository, paths, published[1])[0]
        if projector := select_projector(paths, file):
            on_progress(f"the model reads images only if it is added with --mmproj {repository}/{projector}")
    if file is None:
        # a model that cannot be served is refused before its weights are downloaded
        check_convertible(fetch_repository(repository, CONFIG_FILES, on_progress))
        folder = fetch_repository(repository, [*CONFIG_FILES, WEIGHTS], on_progress)
        return convert_cached(folder, repository.partition("/")[2], cache_folder, quantisation)
    path = fetch_repository(repository, list(shard_names(file)), on_progress) / file
    if not path.is_file():
        raise LocalError(f"{repository} has no {file}", field="from", fix="check its list of files")
    return path
