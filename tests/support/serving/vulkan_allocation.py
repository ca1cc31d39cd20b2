"""A program that fits GGUF models to VRAM limits on lavapipe, really allocates them, and prints what that took.

The Vulkan back end logs each allocation that it gets from the driver. Nothing is computed, because compiling the
shaders would take minutes.
"""

import json
import os
import re
import sys
from dataclasses import replace
from tempfile import TemporaryFile

from cyxnode.extensions.serving.backends.llama_cpp import measuring
from cyxnode.extensions.serving.backends.llama_cpp.fitting import fit_to_vram
from cyxnode.extensions.serving.backends.llama_cpp.messages import StartServer
from cyxnode.extensions.serving.backends.llama_cpp.options import ANY_GPU, LoadOptions
from cyxnode.extensions.serving.backends.llama_cpp.startup import (
    gpu_devices,
    import_library,
    offloaded,
    server_parameters,
)
from cyxnode.extensions.serving.backends.placement import ModelPlacement

UNITS = {"B": 1, "KiB": 1024, "MiB": 1024**2, "GiB": 1024**3}


def allocate(xllamacpp, path, context, layers, limit_bytes, sequences=1, adapters=()):
    hardware = ModelPlacement(gpu=ANY_GPU, vram_bytes=limit_bytes)
    command = StartServer(path, context, 0, LoadOptions(hardware, sequences=sequences), private_tmp=False)
    with_adapters = replace(command, options=replace(command.options, adapters=adapters))
    sequences, gpu_layers = fit_to_vram(xllamacpp, with_adapters, gpu_devices(xllamacpp), layers, embeds=False)
    parameters = server_parameters(xllamacpp, command, sequences, gpu_layers, uses_gpu=gpu_layers > 0, embeds=False)
    parameters.n_outputs_max = sequences
    library = measuring._typed_library(xllamacpp)
    address = measuring._native_address(parameters)
    library.llama_log_set(None, None)  # to standard error
    with TemporaryFile("w+") as log:
        errors = os.dup(2)
        os.dup2(log.fileno(), 2)
        model = library.llama_model_load_from_file(
            path.encode(), getattr(library, measuring._MODEL_PARAMETERS)(address)
        )
        state = library.llama_init_from_model(model, getattr(library, measuring._CONTEXT_PARAMETERS)(address))
        library.llama_free(state)
        library.llama_model_free(model)
        os.dup2(errors, 2)
        log.seek(0)
        text = log.read()
    peak_bytes = max(float(size) * UNITS[unit] for size, unit in re.findall(r"Total device: ([\d.]+) (\w+)", text))
    # Lavapipe has one heap, so its total includes the staging buffers, which a real GPU keeps in RAM.
    staging_bytes = UNITS["MiB"] * sum(map(float, re.findall(r"Vulkan_Host .* buffer size = +([\d.]+) MiB", text)))
    sizes = {"vram_bytes": round(peak_bytes - staging_bytes), "staging_bytes": round(staging_bytes)}
    return sizes | {"gpu_layers": offloaded(text)[0], "sequences": sequences}


if __name__ == "__main__":
    os.environ["GGML_VK_MEMORY_LOGGER"] = "1"
    llama = import_library()
    print(json.dumps([allocate(llama, **case) for case in json.load(sys.stdin)]), flush=True)
    os._exit(0)
