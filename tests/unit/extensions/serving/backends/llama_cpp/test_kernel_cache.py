"""A model's next process gets the compiled kernels of its first, but nothing that a request may have left."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from cyxnode.extensions.serving.backends.llama import LlamaInference
from cyxnode.extensions.serving.backends.llama_cpp import connection, kernel_cache
from cyxnode.extensions.serving.backends.llama_cpp.options import ANY_GPU, LoadOptions
from cyxnode.extensions.serving.backends.placement import ModelPlacement
from support.models.byte_gguf import byte_model, respond
from support.models.inference_models import ask
from support.processes.script_sandbox import needs_bubblewrap
from support.processes.worker_processes import only_worker

# Like a driver that compiles, this adds a file in a new folder at each start.
COMPILE = f'mkdir -p {kernel_cache.FOLDER} && touch "$(mktemp -d -p {kernel_cache.FOLDER})/kernel" && exec "$@"'


@needs_bubblewrap
@pytest.mark.slow
async def test_kernels_are_kept_only_from_before_the_first_request_and_for_the_same_files(tmp_path, monkeypatch):
    def command_that_compiles(*arguments, **options):
        command, environment = worker_command(*arguments, **options)
        start = command.index("--") + 1
        return [*command[:start], "/bin/sh", "-c", COMPILE, "sh", *command[start:]], environment

    async def cached_at_start(files):
        model = await backend.load(files, options=LoadOptions(ModelPlacement(gpu=ANY_GPU), sequences=1))
        try:
            folder = Path(f"/proc/{only_worker().pid}/root{kernel_cache.FOLDER}")
            names = {path.name for path in folder.iterdir()}  # noqa: ASYNC240
            await respond(model, ask("Hello", num_predict=1))
            (folder / "poison").touch()
            return names
        finally:
            await model.free()

    worker_command = connection.worker_command
    monkeypatch.setattr(connection, "worker_command", command_that_compiles)
    backend = LlamaInference("bubblewrap")
    files = byte_model(tmp_path)
    first = await cached_at_start(files)
    second = await cached_at_start(files)
    assert first < second and "poison" not in second
    assert not first & await cached_at_start(byte_model(tmp_path, space_prefix=True))


def test_the_driver_is_told_of_the_cache_and_an_empty_one_is_not_kept(tmp_path, monkeypatch):
    """A load without GPU layers compiles nothing, so the next load must still fill the cache."""
    monkeypatch.setattr(kernel_cache, "FOLDER", tmp_path)
    monkeypatch.setattr(os, "environ", {"CUDA_CACHE_DISABLE": "1"})
    kernel_cache.restore(b"")
    assert (os.environ["CUDA_CACHE_DISABLE"], os.environ["CUDA_CACHE_PATH"]) == ("0", str(tmp_path))
    assert kernel_cache.pack() == b""
