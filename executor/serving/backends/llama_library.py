"""llama.cpp's own C interface, taken from the shared library inside the `xllamacpp` package.

The package itself only has a server, which tells the probabilities of what it writes, and nothing of a text that is
there already. Two structures pass through whose fields change between versions: we ask the library for its defaults,
set only the first fields, which have never moved, hand the rest back as it came, and look whether it was understood.
"""

from __future__ import annotations

import ctypes
from collections.abc import Callable, Iterator, Sequence
from typing import Any
from unicodedata import normalize

import msgspec
import numpy as np
from numpy.typing import NDArray

from ....common.hints import pinned_command
from ....protocol.errors import ExecutionFailed, LocalError
from ....protocol.inference import Turn
from ...limits import CHAT_FORMAT_KEY, CHAT_FORMAT_MAX_BYTES, TOKEN_MAX_BYTES, UNIT_VECTORS_KEY
from ...text.chat_format import ChatFormat

THREADS = 1  # that is faster on a busy machine
PROMPT_BATCH = 512  # tokens of a prompt that are read at once
ANSWER_BATCH = 32
"""Tokens of an answer that are read at once: so many, their logits fit into memory, and their bits are those of reading
one by one (measured on x86-64)."""
_DEFAULTS = (512, 2048, 512, 1)
_FIELDS_BYTES = 512  # more than either structure has; the library reads and writes only its own
_PIECE_BYTES = TOKEN_MAX_BYTES
_POOLED = ("1", "2", "3")
"""Ways in which llama.cpp makes one vector of those of all tokens: their mean, the first, the last."""
_DECODE_ERRORS = {1: "its KV cache is full", 2: "it was aborted", -1: "the batch is invalid"}  # as in llama.h
_Int = ctypes.c_int32
_Pointer = ctypes.c_void_p
_Text = ctypes.c_char_p


class _ModelFields(ctypes.Structure):
    _fields_ = (("all", ctypes.c_uint64 * (_FIELDS_BYTES // 8)),)


class _ContextFields(ctypes.Structure):
    """Context, batch and physical batch in tokens, number of texts; then others."""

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


class _Said(ctypes.Structure):
    _fields_ = (("role", _Text), ("content", _Text))


_FUNCTIONS: dict[str, tuple[Any, ...]] = {
    "llama_backend_init": (None,),
    "llama_log_set": (None, _Pointer, _Pointer),
    "llama_model_default_params": (_ModelFields,),
    "llama_context_default_params": (_ContextFields,),
    "llama_model_load_from_file": (_Pointer, _Text, _ModelFields),
    "llama_init_from_model": (_Pointer, _Pointer, _ContextFields),
    "llama_model_free": (None, _Pointer),
    "llama_free": (None, _Pointer),
    "llama_n_ctx": (ctypes.c_uint32, _Pointer),
    "llama_n_batch": (ctypes.c_uint32, _Pointer),
    "llama_set_n_threads": (None, _Pointer, _Int, _Int),
    "llama_get_memory": (_Pointer, _Pointer),
    "llama_memory_clear": (None, _Pointer, ctypes.c_bool),
    "llama_memory_seq_pos_min": (_Int, _Pointer, _Int),
    "llama_memory_seq_rm": (ctypes.c_bool, _Pointer, _Int, _Int, _Int),
    "llama_decode": (_Int, _Pointer, _LlamaBatch),
    "llama_get_logits_ith": (_Pointer, _Pointer, _Int),
    "llama_model_meta_val_str": (_Int, _Pointer, _Text, _Text, ctypes.c_size_t),
    "llama_model_n_embd_out": (_Int, _Pointer),
    "llama_set_embeddings": (None, _Pointer, ctypes.c_bool),
    "llama_get_embeddings_seq": (_Pointer, _Pointer, _Int),
    "llama_model_get_vocab": (_Pointer, _Pointer),
    "llama_vocab_n_tokens": (_Int, _Pointer),
    "llama_vocab_is_eog": (ctypes.c_bool, _Pointer, _Int),
    "llama_tokenize": (_Int, _Pointer, _Text, _Int, ctypes.POINTER(_Int), _Int, ctypes.c_bool, ctypes.c_bool),
    "llama_token_to_piece": (_Int, _Pointer, _Int, _Text, _Int, _Int, ctypes.c_bool),
    "llama_model_chat_template": (_Text, _Pointer, _Text),
    "llama_chat_apply_template": (_Int, _Text, ctypes.POINTER(_Said), ctypes.c_size_t, ctypes.c_bool, _Text, _Int),
}


def open_library(path: str) -> Any:
    """The functions above. Raises LocalError when this version does not have them all."""
    library = ctypes.CDLL(path)
    for name, (result, *arguments) in _FUNCTIONS.items():
        try:
            function = getattr(library, name)
        except AttributeError:
            fix = pinned_command("xllamacpp")
            raise LocalError(f"this version of llama.cpp has no {name}", field="backend", fix=fix) from None
        function.restype = result
        function.argtypes = arguments
    library.llama_backend_init()
    # it logs through this, and needs no answer: any function does that has no effect
    library.llama_log_set(ctypes.cast(library.llama_max_devices, _Pointer), None)
    return library


class LoadedFile:
    """One GGUF file in memory with room for one text. Not for two threads at once."""

    def __init__(self, library: Any, path: str, context: int, threads: int, pause: Callable[[], None]) -> None:
        """`pause` is called before each computation. Raises ExecutionFailed when it does not load."""
        self._library = library
        self._context = None
        self._pause = pause
        self._text = list[int]()  # tokens that have been read
        self._model = library.llama_model_load_from_file(path.encode(), library.llama_model_default_params())
        if not self._model:
            raise ExecutionFailed(f"llama.cpp cannot load {path}")
        fields = library.llama_context_default_params()
        if tuple(fields.first) != _DEFAULTS:
            self.free()
            raise ExecutionFailed(f"this version of llama.cpp is not supported (fix: {pinned_command('xllamacpp')})")
        self.dimensions = 0
        if self._said(f"{self._said('general.architecture')}.pooling_type") in _POOLED:
            self.dimensions = int(library.llama_model_n_embd_out(self._model))
        # a text is turned into a vector as a whole
        batch = context if self.dimensions else min(PROMPT_BATCH, context)
        fields.first[:3] = context, batch, batch
        self._context = library.llama_init_from_model(self._model, fields)
        if not self._context or library.llama_n_ctx(self._context) < context:
            self.free()
            raise ExecutionFailed(f"llama.cpp has too little memory for a context of {context} tokens for {path}")
        library.llama_set_n_threads(self._context, threads, threads)
        library.llama_set_embeddings(self._context, bool(self.dimensions))
        self._words = library.llama_model_get_vocab(self._model)
        self._decomposes = self._said("tokenizer.ggml.model") == "bert"
        self.vocabulary = int(library.llama_vocab_n_tokens(self._words))

    def _said(self, key: str, size: int = _PIECE_BYTES) -> str:
        """What the file says of itself; '' for nothing."""
        buffer = ctypes.create_string_buffer(size)
        length = self._library.llama_model_meta_val_str(self._model, key.encode(), buffer, size)
        return buffer.value.decode(errors="replace") if length > 0 else ""

    def free(self) -> None:
        """Give the memory back. Nothing else may be called afterwards."""
        if self._context:
            self._library.llama_free(self._context)
        if self._model:
            self._library.llama_model_free(self._model)
        self._context = self._model = None

    def framed(self, dialogue: Sequence[Turn]) -> str:
        """A dialogue as the model's chat template wants it, up to its answer; without a template, the texts alone.

        Raises ExecutionFailed for a template that llama.cpp does not recognise.
        """
        if stored := self._said(CHAT_FORMAT_KEY, CHAT_FORMAT_MAX_BYTES + 1):
            try:
                return msgspec.json.decode(stored, type=ChatFormat).render(dialogue)
            except (msgspec.DecodeError, RecursionError) as error:
                raise ExecutionFailed(f"the model's {CHAT_FORMAT_KEY} is invalid: {error}") from None
        template = self._library.llama_model_chat_template(self._model, None)
        if not template:
            return "\n\n".join(turn.text for turn in dialogue)
        messages = (_Said * len(dialogue))(*[_Said(turn.role.encode(), turn.text.encode()) for turn in dialogue])
        size = 4096
        while True:
            buffer = ctypes.create_string_buffer(size)
            length = self._library.llama_chat_apply_template(template, messages, len(dialogue), True, buffer, size)
            if length < 0:
                raise ExecutionFailed("llama.cpp does not know the model's chat template")
            if length <= size:
                return buffer.raw[:length].decode(errors="replace")
            size = length

    def skipped_thoughts(self) -> str:
        """What the model's template puts before an answer when thinking is turned off; '' if it has no such switch.
        llama.cpp's built-in templates take no arguments."""
        template = self._library.llama_model_chat_template(self._model, None) or b""
        return "<think>\n\n</think>\n\n" if b"enable_thinking" in template and b"<think>" in template else ""

    def tokenize(self, text: str) -> tuple[int, ...]:
        """Tokens of a framed text, with whatever the model wants before it."""
        if self._decomposes:
            text = normalize("NFD", text)  # it forgets all but the first part of a letter
        data = text.encode()
        tokens = (_Int * (len(data) + 8))()
        count = self._library.llama_tokenize(self._words, data, len(data), tokens, len(tokens), True, True)
        if count < 0:
            raise ExecutionFailed("llama.cpp produced more tokens than the text has bytes")
        return tuple(tokens[:count])

    def spell(self, token: int) -> bytes:
        """The text of a token; none for one that steers."""
        buffer = ctypes.create_string_buffer(_PIECE_BYTES)
        length = self._library.llama_token_to_piece(self._words, token, buffer, _PIECE_BYTES, 0, False)
        return buffer.raw[: max(0, length)]

    def ends(self, token: int) -> bool:
        """Whether the model ends its answers with this token."""
        return bool(self._library.llama_vocab_is_eog(self._words, token))

    def begin(self, text: Sequence[int] = ()) -> int:
        """Forget the text, but for its beginning if `text` has the same: how many tokens of it need not be read again.
        One is always left to read."""
        library = self._library
        memory = self._library.llama_get_memory(self._context)
        other = (place for place, (old, new) in enumerate(zip(self._text, text, strict=False)) if old != new)
        same = next(other, min(len(self._text), len(text) - 1))
        # some kinds of model cannot go back, and some have forgotten the beginning
        whole = same > 0 and library.llama_memory_seq_pos_min(memory, 0) == 0
        if not (whole and library.llama_memory_seq_rm(memory, 0, same, -1)):
            library.llama_memory_clear(memory, True)
            same = 0
        del self._text[same:]
        return same

    def read(self, tokens: Sequence[int], *, size: int, first: int) -> Iterator[NDArray[np.float32]]:
        """Read tokens on from where the text ends, `size` at once; what each from index `first` on is followed by."""
        for start in range(0, len(tokens), size):
            part = tokens[start : start + size]
            skipped = min(len(part), max(0, first - start))
            logits = self._read(part, skipped)
            if len(logits):
                yield logits

    def vector(self, tokens: Sequence[int]) -> NDArray[np.float32]:
        """What a text means to a model that makes vectors: `dimensions` numbers."""
        self.begin()
        self._decode(tokens, 0)
        vector = np.empty(self.dimensions, np.float32)
        ctypes.memmove(vector.ctypes.data, self._library.llama_get_embeddings_seq(self._context, 0), vector.nbytes)
        length = float(np.linalg.norm(vector))
        if not np.isfinite(length) or not length:
            raise ExecutionFailed("the model returns no embedding for this text")
        return vector if self._said(UNIT_VECTORS_KEY) == "false" else vector / np.float32(length)

    def _read(self, tokens: Sequence[int], skipped: int) -> NDArray[np.float32]:
        self._decode(tokens, skipped)
        logits = np.empty((len(tokens) - skipped, self.vocabulary), np.float32)
        for row, place in enumerate(range(skipped, len(tokens))):
            address = self._library.llama_get_logits_ith(self._context, place)
            ctypes.memmove(logits[row].ctypes.data, address, logits[row].nbytes)
        if not np.isfinite(logits).all():
            raise ExecutionFailed("the model returns NaN or infinity for this text")
        return logits

    def _decode(self, tokens: Sequence[int], skipped: int) -> None:
        """Read tokens on; what follows the first `skipped` is not wanted."""
        self._pause()
        count = len(tokens)
        numbers = _Int * count
        text = _Int(0)
        batch = _LlamaBatch(
            count,
            numbers(*tokens),
            None,
            numbers(*range(len(self._text), len(self._text) + count)),
            numbers(*[1] * count),
            (ctypes.POINTER(_Int) * count)(*[ctypes.pointer(text)] * count),
            (ctypes.c_int8 * count)(*[place >= skipped for place in range(count)]),
        )
        code = self._library.llama_decode(self._context, batch)
        if code:
            cause = _DECODE_ERRORS.get(code, f"a fatal error, usually lack of memory (code {code})")
            raise ExecutionFailed(f"llama.cpp could not compute the text: {cause}")
        self._text += tokens
