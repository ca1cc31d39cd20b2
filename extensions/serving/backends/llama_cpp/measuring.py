"""Asks llama.cpp how much memory a model needs, by loading it without its weights, KV cache and compute buffers.

This parses the file, so it runs only in the sandbox. llama.cpp's own `common_get_device_memory_data` would reload the
model for each context, omit the weights that a CPU repacks, and abort the process on an error.
"""

from __future__ import annotations

import ctypes
import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from typing import Any

from .....common.hints import extra_command
from .....protocol.causes import shortened
from .....protocol.errors import ExecutionFailed

_Pointer = ctypes.c_void_p
_LogCallback = ctypes.CFUNCTYPE(None, ctypes.c_int, ctypes.c_char_p, _Pointer)
_ERROR_LEVEL = 4


class _Opaque(ctypes.Structure):
    """Room for a structure that llama.cpp returns or takes by value."""

    _fields_ = (("words", _Pointer * 64),)


class _MapNode(ctypes.Structure):
    """A node of the `std::map` in which llama.cpp reports the bytes of each buffer type."""

    _fields_ = (
        *((name, _Pointer) for name in ("colour", "parent", "left", "right", "buffer_type")),
        *((name, ctypes.c_size_t) for name in ("weights", "cache", "compute")),
    )


_MAP_ROOT_WORD = 2
_MODEL_PARAMETERS = "_Z28common_model_params_to_llamaR13common_params"
_CONTEXT_PARAMETERS = "_Z30common_context_params_to_llamaRK13common_params"
_BREAKDOWN = "_Z26llama_get_memory_breakdownPK13llama_context"
_FUNCTIONS: dict[str, tuple[Any, ...]] = {
    _MODEL_PARAMETERS: (_Opaque, _Pointer),
    _CONTEXT_PARAMETERS: (_Opaque, _Pointer),
    _BREAKDOWN: (_Opaque, _Pointer),
    "llama_model_load_from_file": (_Pointer, ctypes.c_char_p, _Opaque),
    "llama_model_free": (None, _Pointer),
    "llama_init_from_model": (_Pointer, _Pointer, _Opaque),
    "llama_free": (None, _Pointer),
    "ggml_backend_buft_is_host": (ctypes.c_bool, _Pointer),
    "ggml_backend_buft_get_device": (_Pointer, _Pointer),
    "ggml_backend_dev_type": (ctypes.c_int, _Pointer),
}


@dataclass(frozen=True, slots=True)
class Buffers:
    """The bytes that llama.cpp would allocate, with the parts that are on a GPU and that hold the sequences."""

    total_bytes: int
    vram_bytes: int
    cache_bytes: int


@contextmanager
def dry_run(xllamacpp: Any, parameters: Any) -> Iterator[Callable[[Any], Buffers]]:
    """Open the model of a `CommonParams`, and yield a function that measures it with the context of another one.

    Both are changed, and no longer suit a server. Raises ExecutionFailed if llama.cpp rejects the model.
    """
    library = _typed_library(xllamacpp)
    types = xllamacpp.ggml_backend_dev_type
    gpu_types = (types.GGML_BACKEND_DEVICE_TYPE_GPU, types.GGML_BACKEND_DEVICE_TYPE_IGPU)
    path = parameters.model.path

    def checked(pointer: int | None) -> int:
        if not pointer:
            cause = errors[0].rpartition("error loading model: ")[2] if errors else "it gave no reason"
            raise ExecutionFailed(f"llama.cpp cannot load {path}: {shortened(cause.strip(), 200)}")
        return pointer

    def is_vram(buffer_type: int) -> bool:
        device = library.ggml_backend_buft_get_device(buffer_type)
        is_gpu = bool(device) and library.ggml_backend_dev_type(device) in gpu_types
        return is_gpu and not library.ggml_backend_buft_is_host(buffer_type)

    def measure(settings: Any) -> Buffers:
        settings.n_outputs_max = settings.n_batch if settings.embedding else settings.n_parallel  # as the server does
        context_parameters = getattr(library, _CONTEXT_PARAMETERS)(_native_address(settings))
        context = checked(library.llama_init_from_model(model, context_parameters))
        nodes = _map_nodes(getattr(library, _BREAKDOWN)(context).words[_MAP_ROOT_WORD])
        sizes = {node.buffer_type: node.weights + node.cache + node.compute for node in nodes}
        vram_bytes = sum(size for buffer_type, size in sizes.items() if is_vram(buffer_type))
        library.llama_free(context)
        return Buffers(sum(sizes.values()), vram_bytes, sum(node.cache for node in nodes))

    parameters.no_alloc = True
    parameters.load_mode = xllamacpp.llama_load_mode.LLAMA_LOAD_MODE_NONE
    with ExitStack() as stack:
        errors = stack.enter_context(_collecting_errors(library))
        model_parameters = getattr(library, _MODEL_PARAMETERS)(_native_address(parameters))
        model = checked(library.llama_model_load_from_file(os.fsencode(path), model_parameters))
        stack.callback(library.llama_model_free, model)
        yield measure


def _typed_library(xllamacpp: Any) -> ctypes.CDLL:
    library = ctypes.CDLL(xllamacpp.xllamacpp.__file__)
    for name, (result, *arguments) in _FUNCTIONS.items():
        function = getattr(library, name)
        function.restype = result
        function.argtypes = arguments
    return library


def _native_address(parameters: Any) -> int:
    """Return the address of the `common_params` that a `CommonParams` holds right after its object header."""
    address = id(parameters) + object.__basicsize__
    first_fields = [parameters.n_predict, parameters.n_ctx, parameters.n_batch]
    if list((ctypes.c_int32 * 3).from_address(address)) != first_fields:
        raise ExecutionFailed("this version of llama.cpp is not supported", fix=extra_command("llama"))
    return address


def _map_nodes(address: int | None) -> list[_MapNode]:
    if not address:
        return []
    node = _MapNode.from_address(address)
    return [*_map_nodes(node.left), node, *_map_nodes(node.right)]


@contextmanager
def _collecting_errors(library: ctypes.CDLL) -> Iterator[list[str]]:
    """Keep a dry run out of the log, from which the real placement is read later, and yield its errors."""
    errors = list[str]()

    def on_line(level: int, text: bytes, _: int | None) -> None:
        if level == _ERROR_LEVEL:
            errors.append(text.decode(errors="replace"))

    callback = _LogCallback(on_line)
    previous_logger = (_Pointer(), _Pointer())
    library.llama_log_get(*map(ctypes.byref, previous_logger))
    library.llama_log_set(callback, None)
    try:
        yield errors
    finally:
        library.llama_log_set(*previous_logger)
