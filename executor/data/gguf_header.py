"""Reads a GGUF file's quantisation, context length and chat template without loading the model.

Only the header's metadata is read. Numbers and short strings are kept, and arrays are skipped. The file is untrusted,
so every length is checked against GGUF_HEADER_MAX_BYTES before it is read.
"""

from __future__ import annotations

import os
import struct
from dataclasses import dataclass
from io import BufferedReader
from pathlib import Path

from ...protocol.errors import LocalError
from ...protocol.limits.compute import CONTEXT_MAX, DIMENSIONS_MAX, GGUF_ELEMENTS_MAX, GGUF_EMPTY_STRINGS_MAX
from ..limits import GGUF_HEADER_MAX_BYTES, GGUF_KEYS_MAX

_NUMBER_FORMATS = {0: "B", 1: "b", 2: "<H", 3: "<h", 4: "<I", 5: "<i", 6: "<f", 7: "?", 10: "<Q", 11: "<q", 12: "<d"}
_TEXT = 8
_ARRAY = 9
_STRING_MAX_BYTES = 256
_TEMPLATE_KEY = "tokenizer.chat_template"
_TEMPLATE_MAX_BYTES = 256 * 1024
_FILE_TYPES = {
    0: "F32", 1: "F16", 2: "Q4_0", 3: "Q4_1", 7: "Q8_0", 8: "Q5_0", 9: "Q5_1", 10: "Q2_K", 11: "Q3_K_S", 12: "Q3_K_M",
    13: "Q3_K_L", 14: "Q4_K_S", 15: "Q4_K_M", 16: "Q5_K_S", 17: "Q5_K_M", 18: "Q6_K", 19: "IQ2_XXS", 20: "IQ2_XS",
    21: "Q2_K_S", 22: "IQ3_XS", 23: "IQ3_XXS", 24: "IQ1_S", 25: "IQ4_NL", 26: "IQ3_S", 27: "IQ3_M", 28: "IQ2_S",
    29: "IQ2_M", 30: "IQ4_XS", 31: "IQ1_M", 32: "BF16", 36: "TQ1_0", 37: "TQ2_0", 38: "MXFP4",
}  # fmt: skip
"""`general.file_type`, as llama.cpp names it."""


@dataclass(frozen=True, slots=True)
class GgufHeader:
    """The metadata that is needed to serve a GGUF file."""

    quantisation: str  # empty if the file type is missing or unknown
    context_length: int  # the trained context length, or 0 if it is missing
    dimensions: int  # the embedding size, or 0 for a generative model
    shards: int = 1  # the number of files of the model; only the first has the metadata above
    shard_index: int = 0
    is_projector: bool = False  # whether the file encodes images or audio for a language model
    encodes_images: bool = False
    chat_template: str = ""
    has_tool_template: bool = False  # whether requests with tools get another template


class _BoundedReader:
    """Reads a bounded part of a file."""

    def __init__(self, file: BufferedReader) -> None:
        self._file = file
        self._remaining_bytes = GGUF_HEADER_MAX_BYTES
        self._elements = self._empty_strings = 0
        self._size = os.fstat(file.fileno()).st_size

    def take(self, count: int) -> bytes:
        self._spend(count)
        data = self._file.read(count)
        if len(data) != count:
            raise ValueError("its header is truncated")
        return data

    def skip(self, count: int) -> None:
        self._spend(count)
        if self._file.seek(count, 1) > self._size:
            raise ValueError("its header is truncated")

    def array_length(self) -> int:
        """Read an array's length. Even tiny elements cost time and memory, so their total number is limited."""
        count = self.count()
        self._elements += count
        if self._elements > GGUF_ELEMENTS_MAX:
            raise ValueError(f"the arrays of its header have more than {GGUF_ELEMENTS_MAX} elements")
        return count

    def skip_string(self) -> None:
        size = int.from_bytes(self.take(8), "little")
        self._empty_strings += not size
        if self._empty_strings > GGUF_EMPTY_STRINGS_MAX:
            raise ValueError(f"its header has more than {GGUF_EMPTY_STRINGS_MAX} empty strings")
        self.skip(size)

    def _spend(self, count: int) -> None:
        if count > self._remaining_bytes:
            raise ValueError(f"its header has more than {GGUF_HEADER_MAX_BYTES} bytes")
        self._remaining_bytes -= count

    def number(self, struct_format: str) -> int | float | bool:
        value: int | float | bool = struct.unpack(struct_format, self.take(struct.calcsize(struct_format)))[0]
        return value

    def count(self) -> int:
        return int(self.number("<Q"))

    def text(self, max_bytes: int = _STRING_MAX_BYTES) -> str:
        size = self.count()
        if size > max_bytes:
            self.skip(size)
            return ""
        return self.take(size).decode(errors="replace")


def read_gguf_header(path: Path) -> GgufHeader:
    """Read a GGUF file's header. Raises LocalError if it is unreadable or not GGUF version 2 or 3."""
    try:
        if path.is_fifo():
            raise ValueError("it is a pipe")
        with path.open("rb") as file:
            metadata = _read_metadata(_BoundedReader(file))
    except OSError as error:
        raise LocalError(f"{path}: {error.strerror}", field="gguf", fix="give the path of a .gguf file") from None
    except ValueError as error:
        raise LocalError(f"{path} is not a GGUF file: {error}", field="gguf", fix="download it again") from None
    architecture = metadata.get("general.architecture", "")

    def positive_int(key: str, section: object = architecture) -> int:
        value = metadata.get(f"{section}.{key}", 0)
        return value if isinstance(value, int) and 0 < value < 2**32 else 0

    width = positive_int("embedding_length")
    file_type = metadata.get("general.file_type")
    # Pooling type 4 marks a reranker, which returns no embeddings.
    embedding_size = (positive_int("embedding_length_out") or width) if positive_int("pooling_type") in (1, 2, 3) else 0
    return GgufHeader(
        quantisation=_FILE_TYPES.get(file_type, "") if isinstance(file_type, int) else "",
        context_length=min(positive_int("context_length"), CONTEXT_MAX),
        dimensions=min(embedding_size, DIMENSIONS_MAX),
        shards=positive_int("count", "split") or 1,
        shard_index=positive_int("no", "split"),
        is_projector=architecture == "clip",
        encodes_images=metadata.get("clip.has_vision_encoder") is True,
        chat_template=str(metadata.get(_TEMPLATE_KEY, "")),
        has_tool_template=f"{_TEMPLATE_KEY}.tool_use" in metadata,
    )


def _read_metadata(reader: _BoundedReader) -> dict[str, object]:
    if reader.take(4) != b"GGUF":
        raise ValueError("it does not begin with GGUF")
    if reader.number("<I") not in (2, 3):
        raise ValueError("its version is neither 2 nor 3")
    reader.count()
    keys = reader.count()
    if keys > GGUF_KEYS_MAX:
        raise ValueError(f"it has {keys} keys")
    metadata: dict[str, object] = {}
    for _ in range(keys):
        name = reader.text()
        kind = int(reader.number("<I"))
        is_template = name == _TEMPLATE_KEY and kind == _TEXT
        metadata[name] = reader.text(_TEMPLATE_MAX_BYTES) if is_template else _read_value(reader, kind)
    return metadata


def _read_value(reader: _BoundedReader, kind: int) -> object:
    if kind in _NUMBER_FORMATS:
        return reader.number(_NUMBER_FORMATS[kind])
    if kind == _TEXT:
        return reader.text()
    if kind != _ARRAY:
        raise ValueError(f"it has a value of type {kind}")
    element = int(reader.number("<I"))
    count = reader.array_length()
    if element in _NUMBER_FORMATS:
        reader.skip(count * struct.calcsize(_NUMBER_FORMATS[element]))
    elif element == _TEXT:
        for _ in range(count):
            reader.skip_string()
    else:
        raise ValueError("it has an array of arrays")
    return None
