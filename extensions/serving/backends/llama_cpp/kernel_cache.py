"""Carries the CUDA driver's cache of compiled kernels from one process of a model to the next.

For some GPUs, llama.cpp ships only PTX, which the driver may take a minute to compile. A cache on the disk would let a
process that one buyer has exploited leave code for the processes of others. So the cache lies in the private /tmp, and
the process hands the node a copy before it reads its first request. The node never opens that copy, and gives it only
to processes that load the same files.
"""

from __future__ import annotations

import io
import os
from contextlib import suppress
from pathlib import Path
from typing import Any
from zipfile import ZIP_DEFLATED, ZipFile

from .....executor.limits import KERNEL_CACHE_MAX_BYTES, WORKER_SCRATCH_MAX_BYTES
from .vocabulary import Vocabulary

FOLDER = Path("/tmp/cuda-cache")
_WARM_UP_TOKENS = 64  # a batch of more than 8 takes other kernels than a single token


def restore(archive: bytes) -> None:
    """Turn on the driver's cache, with the files of `archive` unless that is empty. Call this before CUDA starts."""
    if archive:
        ZipFile(io.BytesIO(archive)).extractall(FOLDER)
    max_bytes = WORKER_SCRATCH_MAX_BYTES * 3 // 4  # the driver needs /tmp for other files too
    os.environ.update(CUDA_CACHE_DISABLE="0", CUDA_CACHE_PATH=str(FOLDER), CUDA_CACHE_MAXSIZE=str(max_bytes))


def warm_up(server: Any, vocabulary: Vocabulary, context: int, *, embeds: bool) -> None:
    """Read a prompt of our own, because the driver compiles a kernel at its first use.

    A generative model has already computed a token. If that has cached nothing, the build has this GPU's binaries.
    """
    tokens = list(vocabulary.tokenize("a " * _WARM_UP_TOKENS)[: min(_WARM_UP_TOKENS, context // 2)])
    with suppress(RuntimeError, ValueError):  # a request that fails in the same way gets the error
        if embeds:
            server.handle_embeddings({"input": tokens})
        elif _files():
            server.handle_completions({"prompt": tokens, "max_tokens": 2, "cache_prompt": False})


def pack() -> bytes:
    """Return the cache as an archive, or empty bytes if nothing is compiled yet or it is too large to keep."""
    buffer = io.BytesIO()
    with ZipFile(buffer, "w", ZIP_DEFLATED, compresslevel=1) as archive:
        for path in _files():
            archive.write(path, path.relative_to(FOLDER))
    return buffer.getvalue() if archive.filelist and buffer.tell() <= KERNEL_CACHE_MAX_BYTES else b""


def _files() -> list[Path]:
    return [path for path in FOLDER.rglob("*") if path.is_file()]
