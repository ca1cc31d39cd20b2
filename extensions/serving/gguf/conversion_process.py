"""The sandboxed process that runs one ConversionJob (see `conversion.py`)."""

from __future__ import annotations

import mmap
import os
import socket
import sys
import tempfile
from collections.abc import Sequence
from importlib import import_module
from pathlib import Path
from typing import BinaryIO

import msgspec

from ....executor.limits import CONVERSION_MEMORY_MAX_BYTES, CONVERSION_MIN_BYTES_PER_S, CONVERSION_SETUP_MAX_S
from ....executor.sandbox import landlock, seccomp
from ....executor.sandbox.sandbox import allow_mapped, limit_memory, limit_self, limit_threads
from ....protocol.errors import ExecutionFailed, LocalError
from ....protocol.limits.data import HUB_FILES_MAX
from .chat_settings import chat_settings
from .configuration import read_architecture, stored_quantization
from .conversion_job import SERVED_QUANTISATIONS, ConversionJob, ConversionReport
from .encoder import EncoderShape
from .errors import NeedsGgufFile
from .location import K_QUANTS
from .lora import LoraWeights
from .mapped_weights import MappedWeights, Shard
from .quantising import load_encoder
from .writing import gguf_header, tensor_bytes, translate_writer_errors, write_tensors


def convert(job: ConversionJob, folder: Path, inputs: Sequence[memoryview], output: BinaryIO) -> ConversionReport:
    """Run a job in this process. An input may be followed by unrelated bytes. Raises LocalError."""
    architecture = read_architecture(folder)
    shards = [Shard(header, size) for header, size in job.shards]
    if job.step == "model":
        shards = [Shard(data, shard.size) for data, shard in zip(inputs, shards, strict=False)]
    weights = MappedWeights(shards, architecture, stored_quantization(folder), job.nf4, nf4_experts=job.nf4_experts)
    lora = None
    if job.adapter is not None:
        if isinstance(architecture, EncoderShape):
            raise LocalError("its base is an embedding model", field="adapter", fix="merge it with PEFT")
        lora = LoraWeights(inputs[-1][: job.adapter.size], job.adapter, architecture, weights.shapes)
        weights.updates = lora.updates_to_merge()
    if job.step == "adapter" and lora is not None:
        lora.write(output, job.label)
        return ConversionReport((), chat_settings(folder, architecture.vocab_size, job.adapter), bool(weights.updates))
    header = gguf_header(folder, weights, job.quantisation, needs_template=False, omits_bos=job.omits_bos)
    output.write(header)
    if job.step == "model":
        write_tensors(output, weights, job.quantisation)
        return ConversionReport()
    sizes = tuple(len(header) + tensor_bytes(weights, quantisation) for quantisation in SERVED_QUANTISATIONS)
    if isinstance(architecture, EncoderShape):
        return ConversionReport(sizes)
    return ConversionReport(
        sizes,
        chat_settings(folder, architecture.vocab_size, job.adapter),
        bool(weights.updates),
    )


def main(folder: str, sandbox: str) -> None:
    """Receive the job, give up all other access, and only then read the untrusted files."""
    with socket.socket(fileno=os.dup(0)) as connection:
        descriptors = socket.recv_fds(connection, 1, 2 + HUB_FILES_MAX)[1]
    if not descriptors:  # The node has exited before it had a job.
        return
    files = []
    for descriptor in descriptors:
        files.append(memoryview(mmap.mmap(descriptor, 0, access=mmap.ACCESS_READ)))
        os.close(descriptor)
    job = msgspec.msgpack.decode(files[0], type=ConversionJob)
    output = os.fdopen(os.dup(1), "wb", closefd=False)
    os.dup2(2, 1)
    # The headers may not be parsed yet, but every quantized weight has a tensor of one of these types.
    is_quantized = any(b'"U8"' in header or b'"F8_E4M3"' in header for header, _ in job.shards)
    if job.nf4 is not None or (is_quantized and job.step == "model"):
        tempfile.tempdir = "/tmp"  # torch looks for this folder, which is not writable here
        import_module("cyxnode.executor.program.nf4")  # torch reads /proc while it is imported
        import_module("cyxnode.executor.data.quantized_loading")
    if job.step == "model" and job.quantisation in K_QUANTS:
        load_encoder()
    _confine(folder, job, sandbox)
    try:
        with translate_writer_errors():
            report = convert(job, Path(folder), files[1:], output)
    except LocalError as error:
        report = ConversionReport(
            error=(error.message.replace(f"{folder}/", ""), error.field, error.fix),
            needs_gguf_file=isinstance(error, NeedsGgufFile),
        )
    output.flush()
    os.write(2, b"\n" + msgspec.json.encode(report))
    os._exit(0)


def _confine(folder: str, job: ConversionJob, sandbox: str) -> None:
    weight_bytes = sum(size for _, size in job.shards) if job.step == "model" else 0
    seconds = CONVERSION_SETUP_MAX_S + weight_bytes / CONVERSION_MIN_BYTES_PER_S
    limit_self(memory_bytes=None, seconds=seconds)
    limit_memory(CONVERSION_MEMORY_MAX_BYTES, gpu=False)
    allow_mapped(0)
    if not landlock.restrict_to_libraries(folder) and landlock.version():
        raise ExecutionFailed("the converter cannot drop its access to the user's files (Landlock)")
    if sandbox == "bubblewrap":
        limit_threads()
    seccomp.confine()


if __name__ == "__main__":
    main(*sys.argv[1:])
