"""A program that continues a text: byte tokens in, one row of logits for each.

It runs over its whole window for each token, without anything kept between two: such models are small, and large ones
are served by engines made for it. What stands behind the text is padding, which a model that looks back only never
sees. Whether it is one is tried when it is loaded, with two kinds of padding.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import numpy as np
import torch
from numpy.typing import NDArray

from ...protocol.envelope.cid import cid_of
from ...protocol.errors import ExecutionFailed, LocalError
from ..data.tensors import BadTensors, layout_of, read_tensors
from ..data.tokens import END, VOCABULARY, encode_prompt, spell
from ..program.calls import GraphRunner
from ..program.check import read_model
from ..program.document import ProgramDocument
from ..program.draws import RandomStream
from ..steps.layout import aligned_copy
from .engine import FLOAT32
from .model import ModelFiles, check_manifest

LOGITS = "logits"
_PADDINGS = 0, END


def check_text_program(blob: bytes) -> tuple[ProgramDocument, int]:
    """The document of a model of text, and its context in tokens. Raises LocalError."""
    document, used = read_model(blob)
    inputs = used.graph.inputs
    outputs = used.graph.outputs
    if len(inputs) != 1 or inputs[0].dtype != "int64" or len(inputs[0].shape) != 2 or inputs[0].shape[0] != 1:
        raise LocalError("does not take one row of tokens", field="model.program", fix="capture it with one text")
    if LOGITS not in outputs:
        raise LocalError("returns no logits", field="model.program", fix="capture it as a language model")
    return document, inputs[0].shape[1]


def check_model(model: ModelFiles) -> tuple[ProgramDocument, int]:
    """The same of a torch model whose manifest, program and weights belong together. Raises LocalError."""
    manifest = model.manifest
    check_manifest(manifest)
    if manifest.kind != "torch":
        raise LocalError(f"is {manifest.kind}", field="model.kind", fix="this backend runs torch models")
    if cid_of(model.program) != manifest.program_cid:
        fix = f"it is {cid_of(model.program)}"
        raise LocalError("is not the captured graph that was loaded", field="model.program_cid", fix=fix)
    document, context = check_text_program(model.program)
    if manifest.context_length != context:
        fix = f"the captured graph takes {context}"
        raise LocalError(f"is {manifest.context_length}", field="model.context_length", fix=fix)
    return document, context


class Decoder:
    """One loaded model, an `Engine`."""

    vocabulary = VOCABULARY
    tolerance = FLOAT32
    repeats = True
    encode = staticmethod(encode_prompt)
    spell = staticmethod(spell)

    def __init__(self, document: ProgramDocument, context: int, weights: bytes, device: torch.device) -> None:
        self._device = device
        self._context = context
        self._calls = GraphRunner(document, document.evaluation, device)
        self._input = document.evaluation.inputs[0].name
        self._tensors = {name: aligned_copy(array, device) for name, array in _read_weights(document, weights).items()}
        self._tokens: list[int] = []
        self._look_back_only()

    @property
    def context(self) -> int:
        """As many tokens as the program takes."""
        return self._context

    def ends(self, token: int) -> bool:
        """There is one end token."""
        return token == END

    def begin(self) -> None:
        """Forget the sequence before."""
        self._tokens = []

    def advance(self, tokens: Sequence[int]) -> NDArray[np.float32]:
        """Feed tokens that follow those before; logits, shape (vocabulary,), of what comes next.

        Raises ExecutionFailed when they are not finite.
        """
        self._tokens += tokens
        last: NDArray[np.float32] = self._run(self._tokens)[-1]
        return last

    def choices(self, prompt: Sequence[int], answer: Sequence[int]) -> Iterator[NDArray[np.float32]]:
        """What each token of an answer was chosen from, in one part."""
        yield self._run((*prompt, *answer[:-1]))[len(prompt) - 1 :]

    @torch.no_grad()
    def _run(self, tokens: Sequence[int], padding: int = 0) -> NDArray[np.float32]:
        """One pass: logits, shape (len(tokens), vocabulary)."""
        window = [*tokens, *[padding] * (self._context - len(tokens))]
        batch = {self._input: torch.tensor([window], dtype=torch.int64).to(self._device)}
        logits = self._calls.run(self._tensors, batch, RandomStream("evaluation", 0))[LOGITS]
        rows: NDArray[np.float32] = logits[0, : len(tokens), :VOCABULARY].float().cpu().numpy()
        if not np.isfinite(rows).all():
            raise ExecutionFailed("the model returns NaN or infinity for this text")
        return rows

    def _look_back_only(self) -> None:
        start = [place % END for place in range(self._context // 2)]
        one, other = (self._run(start, padding) for padding in _PADDINGS)
        if one.shape[-1] != VOCABULARY:
            fix = f"end with {VOCABULARY}: 256 bytes and the end token"
            raise LocalError(f"returns {one.shape[-1]} logits per token", field="model.program", fix=fix)
        if not np.array_equal(one, other):
            raise LocalError("attends to future tokens", field="model.program", fix="use a causal attention mask")


def _read_weights(document: ProgramDocument, weights: bytes) -> dict[str, NDArray[np.generic]]:
    """The model's own tensors: names, types and shapes must be exactly those of the document."""
    try:
        arrays = read_tensors(weights)
        layout = layout_of(arrays)
    except BadTensors as error:
        raise LocalError(str(error), field="model.weights", fix="deliver the weights again") from None
    wanted = {held.name: (held.dtype, held.shape) for held in document.tensors}
    if layout != wanted:
        odd = sorted(set(layout.items()) ^ set(wanted.items()), key=lambda item: item[0])[0][0]
        fix = "deliver the weights that this graph was captured with"
        raise LocalError(f"do not belong to this model: see tensor {odd[:60]!a}", field="model.weights", fix=fix)
    for name, array in arrays.items():
        if array.dtype.kind == "f" and not np.isfinite(array).all():
            raise LocalError(f"tensor {name!r} holds NaN or infinity", field="model.weights", fix="train it again")
    return arrays
