"""Converts SmolLM2-135M-Instruct to GGUF with the product's converter, and caches it in the environment.

The set-up of the tests runs this file first, so that parallel tests find the result.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from hashlib import file_digest
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import pytest

from cyxnode.extensions.serving.gguf.location import gguf_file
from cyxnode.protocol.errors import CyxError
from cyxnode.protocol.language_model import ModelFiles, ModelManifest
from support.serving.llama_logits import LoadedFile

REPOSITORY = "HuggingFaceTB/SmolLM2-135M-Instruct"
EMBEDDER = "sentence-transformers/all-MiniLM-L6-v2"  # an embedding model
KEPT = (Path(sys.prefix) / "gguf").resolve()  # The sandbox of a model does not follow a link.


@cache
def small_gguf(quantisation: str = "Q8_0", repository: str = REPOSITORY) -> Path:
    """Return the GGUF file. Skip the calling test if the hub or llama.cpp is unavailable."""
    if find_spec("xllamacpp") is None:
        pytest.skip("NO LLAMA.CPP HERE: python -m cyxnode.install --extras llama")
    try:
        return gguf_file(repository, KEPT, print, quantisation)
    except CyxError as error:
        pytest.skip(f"NO SMALL MODEL HERE: {error}")


@cache
def small_model(context: int, quantisation: str = "Q8_0") -> ModelFiles:
    """The file with its manifest."""
    path = small_gguf(quantisation)
    with path.open("rb") as file:
        digest = file_digest(file, "sha256").digest()
    manifest = ModelManifest(
        name="smollm2:135m",
        kind="gguf",
        digest=digest,
        tokenizer="model",
        quantisation=quantisation,
        context_length=context,
    )
    return ModelFiles(manifest, path=str(path))


@contextmanager
def loaded_gguf(path: Path, context: int = 256) -> Iterator[LoadedFile]:
    """A file in llama.cpp, in this process."""
    file = LoadedFile(pytest.importorskip("xllamacpp").xllamacpp.__file__, str(path), context)
    try:
        yield file
    finally:
        file.free()


def logits_of(file: LoadedFile, tokens: list[int]) -> Any:
    """Return the logits after each token as a tensor."""
    import torch

    return torch.from_numpy(file.logits(tokens))


if __name__ == "__main__":
    try:
        print(small_gguf(), small_gguf("F16", EMBEDDER))
    except pytest.skip.Exception as missing:
        print(missing)
