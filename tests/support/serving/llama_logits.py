"""The logits of a whole text, from llama.cpp's C interface, for comparing converted models with Transformers."""

from __future__ import annotations

import ctypes
from collections.abc import Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from cyxnode.extensions.serving.backends.llama_cpp.vocabulary import Vocabulary

_FIELDS_BYTES = 512  # more than either structure has; the library reads and writes only its own
_Int = ctypes.c_int32
_Pointer = ctypes.c_void_p
_Text = ctypes.c_char_p


class _ModelFields(ctypes.Structure):
    _fields_ = (("all", ctypes.c_uint64 * (_FIELDS_BYTES // 8)),)


class _ContextFields(ctypes.Structure):
    """The context, batch and physical batch sizes in tokens, the number of sequences, and the remaining fields."""

    _fields_ = (("first", ctypes.c_uint32 * 4), ("others", ctypes.c_uint64 * (_FIELDS_BYTES // 8 - 2)))


class _LlamaBatch(ctypes.Structure):
    _fields_ = (
        ("count", _Int),
        ("tokens", ctypes.POINTER(_Int)),
        ("embeddings", _Pointer),
        ("positions", ctypes.POINTER(_Int)),
        ("texts_of_each", ctypes.POINTER(_Int)),
        ("texts", ctypes.POINTER(ctypes.POINTER(_Int))),
        ("wanted", ctypes.POINTER(ctypes.c_int8)),
    )


_FUNCTIONS: dict[str, tuple[Any, ...]] = {
    "llama_model_default_params": (_ModelFields,),
    "llama_context_default_params": (_ContextFields,),
    "llama_model_load_from_file": (_Pointer, _Text, _ModelFields),
    "llama_init_from_model": (_Pointer, _Pointer, _ContextFields),
    "llama_model_free": (None, _Pointer),
    "llama_free": (None, _Pointer),
    "llama_set_n_threads": (None, _Pointer, _Int, _Int),
    "llama_adapter_lora_init": (_Pointer, _Pointer, _Text),
    "llama_set_adapters_lora": (_Int, _Pointer, _Pointer, ctypes.c_size_t, _Pointer),
    "llama_decode": (_Int, _Pointer, _LlamaBatch),
    "llama_get_logits": (ctypes.POINTER(ctypes.c_float), _Pointer),
}


class LoadedFile(Vocabulary):
    """A GGUF file with its weights, in this process."""

    def __init__(self, library_path: str, path: str, context: int) -> None:
        super().__init__(library_path, path)
        with self.loading_tokenizer():
            pass
        self._api = ctypes.CDLL(library_path)
        for name, (result, *arguments) in _FUNCTIONS.items():
            getattr(self._api, name).restype = result
            getattr(self._api, name).argtypes = arguments
        self._api.llama_backend_init()
        self._weights = self._api.llama_model_load_from_file(path.encode(), self._api.llama_model_default_params())
        assert self._weights
        self._context = context
        self.vocabulary = self.size

    def logits(self, tokens: Sequence[int], adapter: str = "") -> NDArray[np.float32]:
        """Return the logits after each token, with a GGUF adapter if one is given."""
        fields = self._api.llama_context_default_params()
        fields.first[:3] = [self._context] * 3
        context = self._api.llama_init_from_model(self._weights, fields)
        assert context
        self._api.llama_set_n_threads(context, 1, 1)
        if adapter:
            lora = self._api.llama_adapter_lora_init(self._weights, adapter.encode())
            assert lora
            assert self._api.llama_set_adapters_lora(context, (_Pointer * 1)(lora), 1, (ctypes.c_float * 1)(1)) == 0
        count = len(tokens)
        batch = _LlamaBatch(count, (_Int * count)(*tokens), wanted=(ctypes.c_int8 * count)(*[1] * count))
        assert self._api.llama_decode(context, batch) == 0
        logits = np.ctypeslib.as_array(self._api.llama_get_logits(context), (count, self.vocabulary)).copy()
        self._api.llama_free(context)
        return logits

    def free(self) -> None:
        self._api.llama_model_free(self._weights)
