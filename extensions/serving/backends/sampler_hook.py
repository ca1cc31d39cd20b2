"""Replaces the last sampling step of llama.cpp's server with a `Draw`, so that jurors can repeat it.

Each kind of llama.cpp sampler has one table of functions, whose layout is public (`llama_sampler_i` in llama.h). This
module overwrites entries in the tables of the `dist` sampler and of the tool grammar's sampler. llama.cpp does not
promise that this works, so its version is pinned and the hook is tested whenever a model is loaded.

A request's `seed` is the key of its `Draw`. Requests with other seeds reach llama.cpp's own functions.
"""

from __future__ import annotations

import ctypes
import itertools
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cache, partial
from typing import Any

import numpy as np
from numpy.typing import NDArray

from ....protocol.inference import InferTask, max_prompt_tokens
from ..text.draw import Draw
from .openai_api import sampling_fields

Complete = Callable[[dict[str, Any]], Any]

_SERVER_SEEDS = 2**31  # seeds below this are left to llama.cpp's own sampler
_DRAW_SEEDS = 2**31 - 1  # the seeds above them, except for the last, which llama.cpp replaces with a random one
_TEST_REQUEST = {"prompt": "a", "max_tokens": 1, "grammar": "root ::= [a-z]+", "cache_prompt": False}
_CANDIDATE = np.dtype([("id", "i4"), ("logit", "f4"), ("p", "f4")])  # llama_token_data


class _Candidates(ctypes.Structure):
    """The start of `llama_token_data_array`."""

    _fields_ = (("data", ctypes.c_void_p), ("size", ctypes.c_size_t), ("selected", ctypes.c_int64))

    def logits(self) -> NDArray[np.float32]:
        """Return a writable view of the candidates' logits."""
        memory = (ctypes.c_char * (self.size * _CANDIDATE.itemsize)).from_address(self.data)
        logits: NDArray[np.float32] = np.frombuffer(memoryview(memory), _CANDIDATE)["logit"]
        return logits


class _FunctionTable(ctypes.Structure):
    """The start of `llama_sampler_i`."""

    _fields_ = (("name", ctypes.c_void_p), ("accept", ctypes.c_void_p), ("apply", ctypes.c_void_p))


_Accept = ctypes.CFUNCTYPE(None, ctypes.c_void_p, ctypes.c_int32)
_Apply = ctypes.CFUNCTYPE(None, ctypes.c_void_p, ctypes.c_void_p)


class SamplerHook:
    """Routes the calls of llama.cpp's samplers to the `Draw` of each request. Use `install_hook` to get one."""

    def __init__(self, library_path: str) -> None:
        """Overwrite the function tables. Raises AttributeError, before any change, if a function is missing."""
        library = ctypes.PyDLL(library_path)
        self._seed_of = ctypes.PYFUNCTYPE(ctypes.c_uint32, ctypes.c_void_p)(("llama_sampler_get_seed", library))
        self._draws = dict[int, Draw]()
        self._request_numbers = itertools.count()
        self._needs_grammar = dict[int, bool]()  # by server thread, for the token that it is sampling
        self._callbacks = list[object]()  # keeps them alive
        dist_table = _function_table(library, "llama_sampler_init_dist", 0)
        grammar_table = _function_table(library, "llama_sampler_init_grammar", None, b"", b"")
        self._wrap(dist_table, "accept", _Accept, self._accept)
        self._wrap(dist_table, "apply", _Apply, self._apply)
        self._wrap(grammar_table, "apply", _Apply, self._apply_grammar)

    @contextmanager
    def attach(self, draw: Draw) -> Iterator[dict[str, Any]]:
        """Yield the fields with which one request passes all of its logits to `draw`, unchanged and in id order."""
        seed = _SERVER_SEEDS + next(self._request_numbers) % _DRAW_SEEDS
        self._draws[seed] = draw
        try:
            # A GGUF file can set defaults of its own for these.
            yield {"seed": seed, "samplers": [], "temperature": 1.0, "mirostat": 0, "backend_sampling": False}
        finally:
            del self._draws[seed]

    def _wrap(self, table: _FunctionTable, name: str, signature: Any, wrapper: Callable[..., None]) -> None:
        callback = signature(partial(wrapper, signature(getattr(table, name) or 0)))
        self._callbacks.append(callback)
        setattr(table, name, ctypes.cast(callback, ctypes.c_void_p).value)

    def _accept(self, original: Any, sampler: int, token: int) -> None:
        if threading.get_ident() not in self._needs_grammar:
            # Keep this native thread's interpreter state, which ctypes would rebuild for each token of each prompt.
            ctypes.pythonapi.PyGILState_Ensure()
        self._needs_grammar[threading.get_ident()] = False
        if (draw := self._draws.get(self._seed_of(sampler))) is not None:
            try:
                draw.accept(token)
            except BaseException as error:  # ctypes would only print it, and llguidance's panics are no Exception
                draw.fail(error)
        elif original:
            original(sampler, token)

    def _apply(self, original: Any, sampler: int, address: int) -> None:
        if (draw := self._draws.get(self._seed_of(sampler))) is None:
            original(sampler, address)
            return
        candidates = _Candidates.from_address(address)
        try:
            candidates.selected = draw.pick(candidates.logits().copy())
            self._needs_grammar[threading.get_ident()] = draw.needs_grammar
        except BaseException as error:  # llama.cpp would abort all requests if no token were selected
            draw.fail(error)
            candidates.selected = int(candidates.logits().argmax())

    def _apply_grammar(self, original: Any, sampler: int, address: int) -> None:
        """Apply a grammar, or report the picked token as forbidden, which makes the server mask all logits."""
        candidates = _Candidates.from_address(address)
        if candidates.size == 1 and self._needs_grammar.get(threading.get_ident()):
            candidates.logits()[0] = -np.inf
        else:
            original(sampler, address)


def _function_table(library: ctypes.CDLL, constructor_name: str, *arguments: object) -> _FunctionTable:
    constructor = getattr(library, constructor_name)
    constructor.restype = ctypes.POINTER(ctypes.c_void_p)
    sampler = constructor(*arguments)
    table = _FunctionTable.from_address(sampler[0])
    library.llama_sampler_free(sampler)
    return table


@cache
def _hook_of(library_path: str) -> SamplerHook:
    """Return the one hook of a library, which lives as long as the process."""
    return SamplerHook(library_path)


def install_hook(library_path: str, complete: Complete) -> SamplerHook | None:
    """Hook into the library and test it on a running server's completion handler. Return None if it does not work."""
    try:
        hook = _hook_of(library_path)
        return hook if _passes_test(hook, complete) else None
    except (AttributeError, RuntimeError, ValueError):
        return None


class _TestDraw(Draw):
    """Asks for the grammar, and then picks the least likely token that it allows, as no other sampler would."""

    def __init__(self) -> None:
        super().__init__(InferTask(prompts=("test",)), 0, lambda _: b"")
        self.picks = list[int]()

    def _select(self, logits: NDArray[np.float32]) -> int:
        self.needs_grammar = not self.picks
        self.picks.append(int(np.where(np.isfinite(logits), logits, np.inf).argmin()))
        return self.picks[-1]


def _passes_test(hook: SamplerHook, complete: Complete) -> bool:
    draw = _TestDraw()
    with hook.attach(draw) as fields:
        complete(_TEST_REQUEST | fields)
    return not draw.aborted and bool(draw.prompt) and len(draw.picks) == 2 and draw.tokens == draw.picks[1:]


def server_sampling(task: InferTask, index: int) -> dict[str, Any]:
    """Return the request fields with which llama.cpp samples by itself. No juror can verify the result."""
    return {
        "seed": (task.seed + index) % _SERVER_SEEDS,
        "samplers": ["penalties", "top_k", "temperature", "top_p", "min_p"],
        "mirostat": 0,
        **sampling_fields(task, max_prompt_tokens(task) + task.num_predict),
    }
