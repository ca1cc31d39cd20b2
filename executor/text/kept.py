"""Keeping an answer to its form: a token with which it could not become a document has no probability. No torch.

Only as many tokens are looked at as it takes: first all at once by their first byte, then the likeliest by all of their
bytes, until the chosen one fits. Where the model has no word that fits, the answer ends: whoever has written the form
would have a worker fail otherwise, and pay for nothing.
"""

from __future__ import annotations

from collections.abc import Sequence
from weakref import WeakKeyDictionary

import numpy as np
from numpy.typing import NDArray

from ...protocol.errors import LocalError
from ...protocol.inference import InferTask
from .engine import Engine
from .form import OutputGrammar, State
from .json_form import json_form
from .sampling import SamplingParameters, choose

_END = 256
_SILENT = 257
_LOOKED_AT = 64
_FORBIDDEN = np.float32(-1e6)  # below every token that an honest worker could take
_first_bytes: WeakKeyDictionary[Engine, NDArray[np.int16]] = WeakKeyDictionary()


class GrammarCursor:
    """One answer as it grows. `state` is where it begins."""

    def __init__(self, engine: Engine, form: OutputGrammar, state: State, sampling: SamplingParameters) -> None:
        self._engine = engine
        self._form = form
        self._state = state
        self._sampling = sampling
        self._firsts = _firsts_of(engine)
        self._position = 0
        self._stuck = False
        """No word fits here."""

    def allowed(self, logits: NDArray[np.float32]) -> NDArray[np.float32]:
        """Without forbidden tokens, as far as they could be chosen."""
        fits = np.zeros(_SILENT + 1, np.bool_)
        fits[list(self._form.next_bytes(self._state))] = True
        fits[_END] = self._form.complete(self._state)
        row = np.where(fits[self._firsts], logits, np.float32(-np.inf))
        self._stuck = False
        while not self._fits(token := int(choose(row[None], self._sampling, self._position)[0])):
            if not np.isfinite(row[token]):
                self._stuck = True
                return np.where(self._firsts == _END, logits, np.float32(-np.inf))
            for other in np.argpartition(-row, min(_LOOKED_AT, len(row) - 1))[:_LOOKED_AT]:
                if not self._fits(int(other)):
                    row[other] = -np.inf
        return row

    def take(self, token: int) -> None:
        """The next token of the answer."""
        if not self._engine.ends(token):
            self._state = self._form.after(self._state, self._engine.spell(token))
        self._position += 1

    def judged(self, logits: NDArray[np.float32], tokens: Sequence[int]) -> NDArray[np.float32]:
        """The rows from which claimed tokens were to be chosen; one that is forbidden lies far below."""
        rows = []
        for row, token in zip(logits, tokens, strict=True):
            # after a forbidden token nothing fits, and nothing matters
            allowed = self.allowed(row) if self._state else row.copy()
            if not self._fits(token):
                allowed[token] = _FORBIDDEN
            rows.append(allowed)
            self.take(token)
        return np.stack(rows)

    def _fits(self, token: int) -> bool:
        if self._engine.ends(token):
            return self._stuck or self._form.complete(self._state)
        spelt = self._engine.spell(token)
        return bool(spelt) and bool(self._form.after(self._state, spelt))


def begun(task: InferTask) -> tuple[OutputGrammar, State] | None:
    """The form that answers keep to, if the task has one, and how they begin. Raises LocalError when it is no form, or
    does not fit that beginning."""
    if not task.form:
        return None
    form = json_form(task.form)
    state = form.begun(task.begun.encode())
    if not state:
        raise LocalError("does not match the JSON schema", field="task.begun", fix="remove one of them")
    return form, state


def _firsts_of(engine: Engine) -> NDArray[np.int16]:
    """The first byte of each token; others for those that end an answer, or say nothing."""
    if engine not in _first_bytes:
        spelt = (engine.spell(token)[:1] for token in range(engine.vocabulary))
        firsts = np.fromiter((one[0] if one else _SILENT for one in spelt), np.int16, engine.vocabulary)
        for token in np.flatnonzero(firsts == _SILENT):
            if engine.ends(int(token)):
                firsts[token] = _END
        _first_bytes[engine] = firsts
    return _first_bytes[engine]
