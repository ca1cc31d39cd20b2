"""Writes a model's folder as a GGUF file, one tensor at a time, so that the model need not fit into memory.

The same folder gives the same bytes on every machine, because nodes can only verify each other if they serve identical
files.
"""

from __future__ import annotations

import math
import os
import struct
from collections.abc import Iterator
from contextlib import contextmanager
from hashlib import file_digest, sha256
from io import BytesIO
from pathlib import Path
from typing import BinaryIO

import numpy as np
from gguf import (
    GGML_QUANT_VERSION,
    GGUF_DEFAULT_ALIGNMENT,
    GGMLQuantizationType,
    GGUFWriter,
    LlamaFileType,
    WriterState,
    quant_shape_to_byte_shape,
)

from ....common.files import move_durably
from ....protocol.causes import shortened
from ....protocol.errors import LocalError
from .configuration import read_architecture
from .encoder import EncoderShape, write_pooling
from .folder import CONFIG_FILES as CONFIG_FILES
from .folder import CONVERTER_VERSION
from .mapped_weights import folder_weights
from .quantising import encode, tensor_types
from .vocabulary import ChatTokens, check_vocabulary, write_vocabulary
from .weights import WEIGHTS, Weights
from .word_pieces import write_word_pieces

_WRITER_ERRORS = (AttributeError, ArithmeticError, LookupError, TypeError, ValueError, struct.error)
"""The exceptions that the `gguf` package raises for numbers and templates that it cannot write."""


def convert_cached(folder: Path, name: str, cache_folder: Path, quantisation: str) -> Path:
    """Convert a model to a GGUF file in `cache_folder`, unless it is already there, and return its path.

    Raises LocalError if the model is unsupported or the file cannot be written.
    """
    read_architecture(folder)
    target = cache_folder / f"{name}-{quantisation}-{_digest(folder)}.gguf"
    if target.exists():
        return target
    temporary = target.with_name(f".{target.name}.{os.getpid()}")
    try:
        cache_folder.mkdir(parents=True, exist_ok=True, mode=0o700)
        write_gguf(folder, temporary, quantisation)
        move_durably(temporary, target)
    except OSError as error:
        raise LocalError(
            f"{target}: {error.strerror or error}", field="home", fix="choose a disk with enough free space"
        ) from None
    finally:
        temporary.unlink(missing_ok=True)
    return target


def _digest(folder: Path) -> str:
    """Return a short digest of all inputs of the conversion."""
    hasher = sha256(CONVERTER_VERSION)
    for path in [*(folder / name for name in CONFIG_FILES), *sorted(folder.glob(WEIGHTS))]:
        if path.exists():
            with path.open("rb") as file:
                name = path.relative_to(folder).as_posix()
                hasher.update(name.encode() + b"\0" + file_digest(file, "sha256").digest())
    return hasher.hexdigest()[:12]


def check_convertible(folder: Path, chat: ChatTokens | None = None) -> None:
    """Raise LocalError for any problem that `write_gguf` can detect without the weights."""
    architecture = read_architecture(folder)
    if not isinstance(architecture, EncoderShape):
        check_vocabulary(folder, architecture.vocab_size, chat)


def write_gguf(
    folder: Path, target: Path, quantisation: str, chat: ChatTokens | None = None, weights: Weights | None = None
) -> None:
    """Write a folder's model to `target`.

    `weights` replaces the folder's own. Raises LocalError if the model is unsupported, and OSError if writing fails.
    """
    with translate_writer_errors():
        weights = weights or folder_weights(folder)
    header = gguf_header(folder, weights, quantisation, chat)
    with target.open("wb") as file:
        file.write(header)
        write_tensors(file, weights, quantisation)


def gguf_header(
    folder: Path,
    weights: Weights,
    quantisation: str,
    chat: ChatTokens | None = None,
    *,
    needs_template: bool = True,
    omits_bos: bool = False,
) -> bytes:
    """Return all bytes of a model's file before its first tensor. This reads none of the weights."""
    architecture = read_architecture(folder)
    writer = GGUFWriter(None, architecture.NAME)
    with translate_writer_errors():
        architecture.write_metadata(writer)
        if isinstance(architecture, EncoderShape):
            write_word_pieces(folder, architecture.vocab_size, writer)
            write_pooling(folder, writer)
        else:
            write_vocabulary(
                folder, architecture.vocab_size, writer, chat, needs_template=needs_template, omits_bos=omits_bos
            )
        writer.add_file_type(LlamaFileType["ALL_F32" if quantisation == "F32" else f"MOSTLY_{quantisation}"])
        writer.add_quantization_version(GGML_QUANT_VERSION)
        for name, tensor_type in _tensor_types(weights, quantisation).items():
            size = quant_shape_to_byte_shape(weights.shapes[name], tensor_type)
            writer.add_tensor_info(name, size, np.dtype(np.uint8), math.prod(size), raw_dtype=tensor_type)
        return encode_header(writer)


def encode_header(writer: GGUFWriter) -> bytes:
    """Return a writer's metadata and tensor table, padded to the first tensor. Its own output cannot be a pipe."""
    buffer = BytesIO()
    writer.fout = [buffer]
    writer.state = WriterState.EMPTY
    writer.write_header_to_file()
    writer.write_kv_data_to_file()
    writer.write_ti_data_to_file()
    return buffer.getvalue() + padding(buffer.tell())


def write_tensors(output: BinaryIO, weights: Weights, quantisation: str) -> None:
    """Write the tensors that follow `gguf_header`."""
    offset = 0
    with translate_writer_errors():
        for name, tensor_type in _tensor_types(weights, quantisation).items():
            for rows in weights.read_in_parts(name):
                offset += output.write(encode(rows, tensor_type).data)
            offset += output.write(padding(offset))


def tensor_bytes(weights: Weights, quantisation: str) -> int:
    """Return the number of bytes that `write_tensors` writes."""
    total = 0
    for name, tensor_type in _tensor_types(weights, quantisation).items():
        total += math.prod(quant_shape_to_byte_shape(weights.shapes[name], tensor_type))
        total += len(padding(total))
    return total


def padding(offset: int) -> bytes:
    """Return the zeros that align the tensor after `offset`."""
    return bytes(-offset % GGUF_DEFAULT_ALIGNMENT)


@contextmanager
def translate_writer_errors() -> Iterator[None]:
    """Turn the errors that absurd settings cause into LocalError."""
    try:
        yield
    except _WRITER_ERRORS as error:
        message = shortened(f"its configuration cannot be stored in a GGUF file: {error}", 200)
        raise LocalError(message, field="from", fix="download or save all its files again") from None


def _tensor_types(weights: Weights, quantisation: str) -> dict[str, GGMLQuantizationType]:
    exact_types = dict.fromkeys(filter(weights.is_exact, weights.shapes), GGMLQuantizationType.F32)
    return tensor_types(weights.shapes, quantisation) | exact_types
