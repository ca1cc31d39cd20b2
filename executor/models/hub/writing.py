"""The weights of a folder, written as a GGUF file: tensor by tensor, so that no model has to fit into memory.

The same folder gives the same bytes on every machine. Nodes can judge one another only when they serve equal files.
"""

from __future__ import annotations

import os
import struct
from collections.abc import Iterator
from contextlib import closing, contextmanager
from hashlib import file_digest, sha256
from pathlib import Path

import numpy as np
from gguf import (
    GGML_QUANT_SIZES,
    GGML_QUANT_VERSION,
    GGMLQuantizationType,
    GGUFWriter,
    LlamaFileType,
    quant_shape_to_byte_shape,
    quants,
)

from ....protocol.causes import shortened
from ....protocol.errors import LocalError
from .encoder import PLACE, POSITIONS, TYPES, EncoderShape, describe_vectors
from .families import read_architecture
from .vocabulary import ChatTokens, check_vocabulary, describe_vocabulary
from .weights import WEIGHTS, Weights
from .word_pieces import describe_pieces

FORM = b"1"  # another one when the same folder is written otherwise than before
TEXTS = [
    "config.json", "tokenizer.json", "tokenizer_config.json", "chat_template.jinja",
    "modules.json", "sentence_bert_config.json", f"{PLACE}/config.json",
]  # fmt: skip
_UNWRITTEN = (AttributeError, ArithmeticError, LookupError, TypeError, ValueError, struct.error)
"""What the package raises for numbers and templates that it cannot write."""
_UNQUANTISED = (POSITIONS, TYPES, "ffn_gate_inp.weight", "ssm_conv1d.weight")


def written_gguf(folder: Path, name: str, kept: Path, quantisation: str) -> Path:
    """The GGUF file of a folder's model, in `kept`; one that was written before is taken as it is. Raises LocalError,
    field 'from'."""
    read_architecture(folder)
    target = kept / f"{name}-{quantisation}-{_digest(folder)}.gguf"
    if target.exists():
        return target
    draft = target.with_name(f".{target.name}.{os.getpid()}")
    try:
        kept.mkdir(parents=True, exist_ok=True, mode=0o700)
        write_gguf(folder, draft, quantisation)
        draft.replace(target)
    except OSError as error:
        raise LocalError(
            f"{target}: {error.strerror or error}", field="home", fix="choose a disk with enough free space"
        ) from None
    finally:
        draft.unlink(missing_ok=True)
    return target


def _digest(folder: Path) -> str:
    """Of all that the file is made of."""
    whole = sha256(FORM)
    for path in [*(folder / name for name in TEXTS), *sorted(folder.glob(WEIGHTS))]:
        if path.exists():
            with path.open("rb") as file:
                name = path.relative_to(folder).as_posix()
                whole.update(name.encode() + b"\0" + file_digest(file, "sha256").digest())
    return whole.hexdigest()[:12]


def check_convertible(folder: Path, chat: ChatTokens | None = None) -> None:
    """Raises LocalError, field 'from', for all that `write_gguf` would refuse without looking at the weights."""
    architecture = read_architecture(folder)
    if not isinstance(architecture, EncoderShape):
        check_vocabulary(folder, architecture.vocab_size, chat)


def write_gguf(folder: Path, target: Path, quantisation: str, chat: ChatTokens | None = None) -> None:
    """Write a folder's model to `target`. Raises LocalError, field 'from', and OSError."""
    architecture = read_architecture(folder)
    with _unwritable_explained(), closing(GGUFWriter(None, architecture.NAME)) as writer:
        weights = Weights(folder, architecture)
        architecture.describe(writer)
        if isinstance(architecture, EncoderShape):
            describe_pieces(folder, architecture.vocab_size, writer)
            describe_vectors(folder, writer)
        else:
            describe_vocabulary(folder, architecture.vocab_size, writer, chat)
        writer.add_file_type(LlamaFileType["ALL_F32" if quantisation == "F32" else f"MOSTLY_{quantisation}"])
        writer.add_quantization_version(GGML_QUANT_VERSION)
        wanted = GGMLQuantizationType[quantisation]
        for name, shape in weights.shapes.items():
            kind = _kind(name, shape, wanted)
            size = quant_shape_to_byte_shape(shape, kind)
            writer.add_tensor_info(name, size, np.dtype(np.uint8), int(np.prod(size)), raw_dtype=kind)
        writer.write_header_to_file(target)
        writer.write_kv_data_to_file()
        writer.write_ti_data_to_file()
        for name, array in zip(weights.shapes, weights, strict=True):
            writer.write_tensor_data(quants.quantize(array, _kind(name, array.shape, wanted)))


@contextmanager
def _unwritable_explained() -> Iterator[None]:
    try:
        yield
    except _UNWRITTEN as error:
        message = shortened(f"its configuration cannot be stored in a GGUF file: {error}", 200)
        raise LocalError(message, field="from", fix="download or save all its files again") from None


def _kind(name: str, shape: tuple[int, ...], wanted: GGMLQuantizationType) -> GGMLQuantizationType:
    """Norms, biases and what else is added are small and count for much; rows that make no whole blocks are not
    quantised."""
    if len(shape) == 1 or name.endswith(_UNQUANTISED):
        return GGMLQuantizationType.F32
    return GGMLQuantizationType.F16 if shape[-1] % GGML_QUANT_SIZES[wanted][0] else wanted
