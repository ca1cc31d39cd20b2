"""Derives from llama.cpp's dry runs how much memory to reserve for a model, and how much of it goes to the GPU.

If memory is short, a model first gets fewer sequences, and then keeps some layers in RAM.
"""

from __future__ import annotations

import os
from bisect import bisect_right
from dataclasses import replace
from typing import Any

from .measuring import dry_run
from .messages import MemoryQuery, MemoryReport, StartServer
from .options import ANY_GPU, GpuDevice, MemoryNeed
from .startup import CHECKPOINTS, server_parameters

_MIB = 1024**2
_VRAM_MARGIN_BYTES = 256 * _MIB  # stays free for the driver's allocations during a computation
_RUNTIME_BYTES = 384 * _MIB  # CUDA's or ROCm's kernels and workspaces, which llama.cpp does not see
_IMAGE_BUFFER_BYTES = 256 * _MIB  # for encoding an image, which a dry run does not cover
_GPU_SLACK = 1.08  # a reservation is measured on the CPU, and a GPU's back end needs slightly other buffers
_BEYOND_WINDOW_TOKENS = 16_384  # longer than any sliding window


def measure_needs(xllamacpp: Any, command: StartServer, query: MemoryQuery) -> MemoryReport:
    """Measure a model with one sequence for each context. This does not open the GPU, which a job may be filling."""

    def parameters_for(context: int) -> Any:
        variant = replace(command, context=context)
        parameters = server_parameters(xllamacpp, variant, 1, 0, uses_gpu=query.for_gpu, embeds=query.embeds)
        parameters.no_extra_bufts = query.for_gpu  # only a CPU repacks weights
        return parameters

    needs = []
    slack = _GPU_SLACK if query.for_gpu else 1
    with dry_run(xllamacpp, parameters_for(command.context)) as measure:
        state_bytes = 0
        if not (query.embeds or query.for_gpu):
            # The server's checkpoints copy the part of the cache that does not grow with the context into RAM.
            short, long = (measure(parameters_for(factor * _BEYOND_WINDOW_TOKENS)).cache_bytes for factor in (1, 2))
            state_bytes = max(0, 2 * short - long)
        for context in query.contexts:
            buffers = measure(parameters_for(context))
            checkpoint_bytes = CHECKPOINTS * min(state_bytes, buffers.cache_bytes)
            size = round(slack * buffers.total_bytes) + checkpoint_bytes + _unmeasured_bytes(command)
            needs.append(MemoryNeed(size, buffers.cache_bytes + checkpoint_bytes))
    return MemoryReport(tuple(needs))


def fit_to_vram(
    xllamacpp: Any, command: StartServer, gpus: tuple[GpuDevice, ...], layers: int, *, embeds: bool
) -> tuple[int, int]:
    """Return the number of sequences, and of layers on the GPU. Sequences are given up first."""
    hardware = command.options.hardware
    limit_bytes = sum(gpu.free_bytes - _VRAM_MARGIN_BYTES for gpu in gpus) + _runtime_bytes(command)
    if hardware.vram_bytes or hardware.gpu != ANY_GPU:
        limit_bytes = min(limit_bytes, hardware.vram_bytes)
    limit_bytes -= _unmeasured_bytes(command)

    def parameters_for(sequences: int, gpu_layers: int) -> Any:
        return server_parameters(xllamacpp, command, sequences, gpu_layers, uses_gpu=True, embeds=embeds)

    def vram_of(gpu_layers: int) -> int:
        with dry_run(xllamacpp, parameters_for(1, gpu_layers)) as measure:
            return measure(parameters_for(1, gpu_layers)).vram_bytes

    with dry_run(xllamacpp, parameters_for(1, layers)) as measure:
        # Counting up avoids trying a cache beyond Vulkan's largest buffer, for which llama.cpp aborts.
        sequences = 0
        while sequences < command.options.sequences:
            if measure(parameters_for(sequences + 1, layers)).vram_bytes > limit_bytes:
                break
            sequences += 1
    if sequences:
        return sequences, layers
    return 1, bisect_right(range(1, layers), limit_bytes, key=vram_of)


def _runtime_bytes(command: StartServer) -> int:
    """Return the VRAM that the GPU's runtime takes at its start, which the free VRAM therefore already lacks."""
    return _RUNTIME_BYTES if command.build.startswith(("cu", "rocm")) else 0


def _unmeasured_bytes(command: StartServer) -> int:
    """Return what a dry run leaves out: the adapters, the vision projector and the GPU's runtime."""
    options = command.options
    projector_bytes = os.path.getsize(options.projector) + _IMAGE_BUFFER_BYTES if options.projector else 0
    return sum(map(os.path.getsize, options.adapters)) + projector_bytes + _runtime_bytes(command)
