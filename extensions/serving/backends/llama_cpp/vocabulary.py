"""Reads a GGUF file's tokenizer and metadata through llama.cpp's C interface, as its server exposes neither."""

from __future__ import annotations

import ctypes
import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any
from unicodedata import normalize

from .....common.hints import extra_command
from .....executor.limits import TOKEN_MAX_BYTES
from .....protocol.errors import ExecutionFailed

_Int = ctypes.c_int32
_Pointer = ctypes.c_void_p
_Text = ctypes.c_char_p
_Bool = ctypes.c_bool


class _ModelParameters(ctypes.Structure):
    """`llama_model_params` of the pinned version, with room to spare."""

    _fields_ = (
        ("devices", ctypes.POINTER(_Pointer)),
        ("placement", _Pointer * 4),
        ("optional_pointers", _Pointer * 4),
        ("vocab_only", _Bool),
        ("check_tensors", _Bool),
        ("use_extra_bufts", _Bool),
        ("rest", _Pointer * 54),
    )


class _GgufParameters(ctypes.Structure):
    _fields_ = (("no_alloc", _Bool), ("context", _Pointer))


_Key = ctypes.c_int64
_GGUF_STRING = 8
_GGUF_SCALARS: dict[int, Any] = {
    0: ctypes.c_uint8, 1: ctypes.c_int8, 2: ctypes.c_uint16, 3: ctypes.c_int16, 4: ctypes.c_uint32, 5: _Int,
    7: _Bool, 10: ctypes.c_uint64, 11: ctypes.c_int64,
}  # fmt: skip
_FUNCTIONS: dict[str, tuple[Any, ...]] = {
    "llama_model_default_params": (_ModelParameters,),
    "llama_model_load_from_file": (_Pointer, _Text, _ModelParameters),
    "gguf_init_from_file": (_Pointer, _Text, _GgufParameters),
    "gguf_find_key": (_Key, _Pointer, _Text),
    "gguf_get_kv_type": (_Int, _Pointer, _Key),
    "gguf_get_val_str": (_Text, _Pointer, _Key),
    "gguf_get_val_data": (_Pointer, _Pointer, _Key),
    "llama_model_get_vocab": (_Pointer, _Pointer),
    "llama_vocab_eos": (_Int, _Pointer),
    "llama_vocab_is_eog": (_Bool, _Pointer, _Int),
    "llama_tokenize": (_Int, _Pointer, _Text, _Int, ctypes.POINTER(_Int), _Int, _Bool, _Bool),
    "llama_vocab_n_tokens": (_Int, _Pointer),
    "llama_token_to_piece": (_Int, _Pointer, _Int, _Text, _Int, _Int, _Bool),
}


class Vocabulary:
    """The tokenizer and metadata of a GGUF file, without its weights. Any thread may use it.

    The metadata is ready at once, and the tokenizer after `loading_tokenizer`.
    """

    size: int
    end_token: int

    def __init__(self, library_path: str, path: str) -> None:
        """Read the metadata. An invalid file has none, and the server's start then reports its cause."""
        self._path = os.fsencode(path)
        self.library_path = library_path
        self._library = ctypes.CDLL(library_path)
        for name, (result, *arguments) in _FUNCTIONS.items():
            function = getattr(self._library, name)
            function.restype = result
            function.argtypes = arguments
        self._header = self._library.gguf_init_from_file(self._path, _GgufParameters(no_alloc=True))

    @contextmanager
    def loading_tokenizer(self) -> Iterator[None]:
        """Load the tokenizer in a thread while the context is open, since that takes as long as a small model's start.

        Raises ValueError if it is invalid, and ExecutionFailed for another version of llama.cpp.
        """
        parameters = self._library.llama_model_default_params()
        if any(parameters.optional_pointers) or parameters.vocab_only or not parameters.use_extra_bufts:
            raise ExecutionFailed("this version of llama.cpp is not supported", fix=extra_command("llama"))
        parameters.devices = (_Pointer * 1)()  # an empty list
        parameters.vocab_only = True
        with ThreadPoolExecutor(1) as executor:
            model = executor.submit(self._library.llama_model_load_from_file, self._path, parameters)
            yield
        if not model.result():
            raise ValueError(self._path)
        self._vocabulary = self._library.llama_model_get_vocab(model.result())
        self.size = self._library.llama_vocab_n_tokens(self._vocabulary)
        self.end_token = self._library.llama_vocab_eos(self._vocabulary)

    def metadata(self, key: str) -> str:
        """Return a string, an integer or a boolean of the metadata as text, or '' if the file has none."""
        if not self._header or (index := self._library.gguf_find_key(self._header, key.encode())) < 0:
            return ""
        kind = self._library.gguf_get_kv_type(self._header, index)
        if kind == _GGUF_STRING:
            return str(self._library.gguf_get_val_str(self._header, index).decode(errors="replace"))
        if kind not in _GGUF_SCALARS:
            return ""
        return str(_GGUF_SCALARS[kind].from_address(self._library.gguf_get_val_data(self._header, index)).value).lower()

    def hyperparameter(self, name: str) -> int:
        """Return an integer of the architecture, such as `block_count`, or 0 if the file has none."""
        value = self.metadata(f"{self.metadata('general.architecture')}.{name}")
        return int(value) if value.isdecimal() else 0

    def tokenize(self, text: str, *, add_special: bool = True) -> tuple[int, ...]:
        """Tokenize a text. `add_special` adds the tokens that the model expects around it, such as BOS."""
        if self.metadata("tokenizer.ggml.model") == "bert":
            text = normalize("NFD", text)  # llama.cpp would keep only the first part of a composed letter
        data = text.encode()
        tokens = (_Int * (len(data) + 8))()
        count = self._library.llama_tokenize(self._vocabulary, data, len(data), tokens, len(tokens), add_special, True)
        if count < 0:
            raise ExecutionFailed("llama.cpp produced more tokens than the text has bytes")
        return tuple(tokens[:count])

    def spell(self, token: int) -> bytes:
        """Return a token's UTF-8 bytes, which are empty for a control token."""
        buffer = ctypes.create_string_buffer(TOKEN_MAX_BYTES)
        length = self._library.llama_token_to_piece(self._vocabulary, token, buffer, len(buffer), 0, False)
        return buffer.raw[: max(0, length)]

    def ends(self, token: int) -> bool:
        """Return whether `token` ends a response."""
        return bool(self._library.llama_vocab_is_eog(self._vocabulary, token))
