"""Reads a GGUF file's tokenizer and metadata through llama.cpp's C interface, as its server exposes neither."""

from __future__ import annotations

import ctypes
import os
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


_FUNCTIONS: dict[str, tuple[Any, ...]] = {
    "llama_model_default_params": (_ModelParameters,),
    "llama_model_load_from_file": (_Pointer, _Text, _ModelParameters),
    "llama_model_meta_val_str": (_Int, _Pointer, _Text, _Text, ctypes.c_size_t),
    "llama_model_get_vocab": (_Pointer, _Pointer),
    "llama_vocab_eos": (_Int, _Pointer),
    "llama_vocab_is_eog": (_Bool, _Pointer, _Int),
    "llama_tokenize": (_Int, _Pointer, _Text, _Int, ctypes.POINTER(_Int), _Int, _Bool, _Bool),
    "llama_vocab_n_tokens": (_Int, _Pointer),
    "llama_token_to_piece": (_Int, _Pointer, _Int, _Text, _Int, _Int, _Bool),
}


class Vocabulary:
    """The tokenizer and metadata of a GGUF file, without its weights. Any thread may use it."""

    def __init__(self, library_path: str, path: str) -> None:
        """Read the file. Raises ValueError if it is invalid, and ExecutionFailed for another version of llama.cpp."""
        self.library_path = library_path
        self._library = ctypes.CDLL(library_path)
        for name, (result, *arguments) in _FUNCTIONS.items():
            function = getattr(self._library, name)
            function.restype = result
            function.argtypes = arguments
        parameters = self._library.llama_model_default_params()
        if any(parameters.optional_pointers) or parameters.vocab_only or not parameters.use_extra_bufts:
            raise ExecutionFailed("this version of llama.cpp is not supported", fix=extra_command("llama"))
        parameters.devices = (_Pointer * 1)()  # an empty list
        parameters.vocab_only = True
        self._model = self._library.llama_model_load_from_file(os.fsencode(path), parameters)
        if not self._model:
            raise ValueError(path)
        self._vocabulary = self._library.llama_model_get_vocab(self._model)
        self.size: int = self._library.llama_vocab_n_tokens(self._vocabulary)
        self.end_token: int = self._library.llama_vocab_eos(self._vocabulary)

    def metadata(self, key: str) -> str:
        """Return a metadata value as text, or '' if the file has none."""
        length = self._library.llama_model_meta_val_str(self._model, key.encode(), None, 0)
        buffer = ctypes.create_string_buffer(max(0, length) + 1)
        self._library.llama_model_meta_val_str(self._model, key.encode(), buffer, len(buffer))
        return buffer.value.decode(errors="replace")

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
