"""Starts llama.cpp's server in this process, and reads from its log where the model went."""

from __future__ import annotations

import ctypes
import os
import re
import secrets
from typing import Any

from .....common.installer import llama_library_fix, load_cuda_libraries
from .....executor.limits import WORKER_FILE_BYTES_MAX
from .....protocol.causes import shortened
from .....protocol.errors import ExecutionFailed
from .messages import StartServer
from .options import GpuDevice

_MIB = 1024**2
_CPU_BATCH_TOKENS = 128  # other responses pause, and a cancellation waits, for one batch of a prompt
_GPU_BATCH_TOKENS = 512
CHECKPOINTS = 4  # states per sequence that a recurrent or sliding-window model can return to
_LOG_ERRORS = 1
_LOG_TRACE = 4
_TEMPLATE_FAILURE = "failed to initialize chat template"
_GPU_BUFFER = re.compile(r"\b(?:CUDA|Vulkan|ROCm)\d+ +[\w ]+ buffer size = +([\d.]+) MiB")


def import_library() -> Any:
    """Import `xllamacpp`, with the extra back end that GGML_BACKEND_PATH names. Raises ExecutionFailed."""
    try:
        load_cuda_libraries()
        import xllamacpp
    except (ImportError, OSError) as error:
        fix = llama_library_fix(str(error)) or "run cyxnode doctor"
        raise ExecutionFailed(f"llama.cpp does not start: {error}", fix=fix) from None
    if backend_path := os.environ.get("GGML_BACKEND_PATH"):
        ctypes.CDLL(xllamacpp.xllamacpp.__file__).ggml_backend_load(os.fsencode(backend_path))
    return xllamacpp


def gpu_devices(xllamacpp: Any) -> tuple[GpuDevice, ...]:
    """Return the GPUs that llama.cpp would use. It takes an integrated one only if there is no other."""
    types = xllamacpp.ggml_backend_dev_type
    devices = xllamacpp.get_device_info()
    discrete = [device for device in devices if device["type"] == types.GGML_BACKEND_DEVICE_TYPE_GPU]
    integrated = [device for device in devices if device["type"] == types.GGML_BACKEND_DEVICE_TYPE_IGPU]
    return tuple(
        GpuDevice(gpu["name"].rstrip("0123456789"), gpu["description"], gpu["memory_free"], gpu["memory_total"])
        for gpu in discrete or integrated
    )


def server_parameters(
    xllamacpp: Any, command: StartServer, sequences: int, gpu_layers: int, *, uses_gpu: bool, embeds: bool
) -> Any:
    """Return the `CommonParams` of the server."""
    options = command.options
    parameters = xllamacpp.CommonParams()
    parameters.model.path = command.path
    parameters.mmproj.path = options.projector
    parameters.mmproj_use_gpu = uses_gpu
    parameters.no_op_offload = not uses_gpu
    parameters.lora_adapters = [xllamacpp.CommonAdapterLoraInfo(path, 0.0) for path in options.adapters]
    parameters.cpuparams.n_threads = parameters.cpuparams_batch.n_threads = options.hardware.threads
    parameters.fit_params = False  # it works only from llama.cpp's command line, and ignores adapters
    parameters.n_parallel = sequences
    parameters.n_gpu_layers = gpu_layers
    parameters.n_batch = parameters.n_ubatch = _GPU_BATCH_TOKENS if uses_gpu or options.projector else _CPU_BATCH_TOKENS
    context = command.context
    if embeds:
        context += 1  # the server leaves room for one output token
        parameters.embedding = True
        parameters.n_parallel = 1
        parameters.n_batch = parameters.n_ubatch = context  # a text is embedded in one batch
    parameters.n_ctx = context * parameters.n_parallel
    parameters.kv_unified_per_slot = context  # otherwise it is rounded up
    parameters.n_ctx_checkpoints = CHECKPOINTS
    parameters.cache_ram_mib = 0  # this cache would hand one buyer's tokens to another
    # The server insists on listening. Nobody knows the key, and seccomp then forbids it to accept connections.
    parameters.hostnames = [_socket_name()]
    parameters.api_keys = [secrets.token_hex(16)]
    parameters.n_threads_http = 1
    parameters.ui = False
    parameters.offline = True
    parameters.warmup = False  # the test of the sampler hook does the same
    parameters.verbosity = _LOG_TRACE
    return parameters


def start_server(xllamacpp: Any, parameters: Any, own_template: str) -> Any:
    """Start the server. Raises RuntimeError or ValueError if that fails.

    If the model's `own_template` is a name such as "chatml", or Jinja that llama.cpp cannot parse, `parameters` are
    changed to the built-in chat format that it resembles.
    """
    if own_template and "{" not in own_template:
        parameters.chat_template = own_template
    else:
        try:
            return xllamacpp.Server(parameters)
        except (RuntimeError, ValueError):
            if not own_template or _TEMPLATE_FAILURE not in _read_log(xllamacpp.xllamacpp.__file__):
                raise
        # A comment is valid Jinja, and still has the markers by which llama.cpp recognises the format.
        parameters.chat_template = "{# " + own_template.replace("#}", "") + " #}"
    parameters.use_jinja = False
    parameters.hostnames = [_socket_name()]
    return xllamacpp.Server(parameters)


def _socket_name() -> str:
    return f"@cyxnode-{secrets.token_hex(16)}.sock"


def finish_log(library_path: str) -> str:
    """Return what llama.cpp has logged so far, and let it log only errors from now on."""
    ctypes.CDLL(library_path)["_Z30common_log_set_verbosity_tholdi"](_LOG_ERRORS)
    return _read_log(library_path)


def _read_log(library_path: str) -> str:
    library = ctypes.CDLL(library_path)
    main_log = library["_Z15common_log_mainv"]
    main_log.restype = ctypes.c_void_p
    library["_Z16common_log_flushP10common_log"](ctypes.c_void_p(main_log()))
    # The node has made standard error a file in memory.
    return os.pread(2, WORKER_FILE_BYTES_MAX, 0).rstrip(b"\0").decode(errors="replace")


def first_error(log: str) -> str:
    """Return the cause of a failed start."""
    match = re.search(r"(?m)(?:^[\d.]+ E |error loading model: )(.+)", log)
    return shortened(match[1].strip(), 200) if match else "it gave no reason"


def offloaded(log: str) -> tuple[int, int]:
    """Return the number of layers on the GPU, and the bytes of the buffers there."""
    log = log.rpartition(_TEMPLATE_FAILURE)[2]  # A failed first start has logged its buffers too.
    layer_counts = re.findall(r"offloaded (\d+)/\d+ layers to GPU", log)
    return int(layer_counts[-1]) if layer_counts else 0, round(_MIB * sum(map(float, _GPU_BUFFER.findall(log))))
