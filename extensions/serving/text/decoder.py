"""Runs a captured byte-level language model, which returns one row of logits for each input token.

The whole window is recomputed for each token, without a KV cache: these models are small, and large ones use dedicated
engines. The window is padded after the text, which a causal model never sees. Causality is tested at load time with two
different paddings.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import numpy as np
import torch
from numpy.typing import NDArray

from ....executor.data.tensors import BadTensors, layout_of, read_tensors
from ....executor.data.tokens import END, VOCABULARY, encode_prompt, spell
from ....executor.program.calls import GraphRunner
from ....executor.program.check import read_model
from ....executor.program.document import ProgramDocument
from ....executor.program.draws import RandomStream
from ....executor.steps.layout import aligned_copy
from ....protocol.envelope.cid import cid_of
from ....protocol.errors import ExecutionFailed, LocalError
from ....protocol.language_model import ModelFiles, check_manifest
from .engine import FLOAT32

LOGITS = "logits"
_PADDINGS = 0, END


def check_text_program(blob: bytes) -> tuple[ProgramDocument, int]:
    """Validate a captured language model, and return its document and context length. Raises LocalError."""
    document, evaluation = read_model(blob)
    inputs = evaluation.graph.inputs
    outputs = evaluation.graph.outputs
    if len(inputs) != 1 or inputs[0].dtype != "int64" or len(inputs[0].shape) != 2 or inputs[0].shape[0] != 1:
        raise LocalError("does not take one row of tokens", field="model.program", fix="capture it with one text")
    if LOGITS not in outputs:
        raise LocalError("returns no logits", field="model.program", fix="capture it as a language model")
    return document, inputs[0].shape[1]


def check_model(model: ModelFiles) -> tuple[ProgramDocument, int]:
    """Check a torch model's graph against its manifest, and return its document and context length.

    Raises LocalError if they do not match.
    """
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
    """The `Engine` for a captured torch model."""

    vocabulary = VOCABULARY
    tolerance = FLOAT32
    repeats = True
    encode = staticmethod(encode_prompt)
    spell = staticmethod(spell)

    def __init__(self, document: ProgramDocument, context: int, weights: bytes, device: torch.device) -> None:
        self._device = device
        self._context = context
        self._runner = GraphRunner(document, document.evaluation, device)
        self._input = document.evaluation.inputs[0].name
        self._tensors = {name: aligned_copy(array, device) for name, array in _read_weights(document, weights).items()}
        self._tokens: list[int] = []
        self._check_causal()

    @property
    def context(self) -> int:
        """The number of tokens in the captured graph's input."""
        return self._context

    def ends(self, token: int) -> bool:
        """Return whether `token` is the end token."""
        return token == END

    def begin(self) -> None:
        """Start a new sequence."""
        self._tokens = []

    def advance(self, tokens: Sequence[int]) -> NDArray[np.float32]:
        """Append tokens, and return the next token's logits, of shape (vocabulary,).

        Raises ExecutionFailed if the logits are not finite.
        """
        self._tokens += tokens
        last: NDArray[np.float32] = self._run(self._tokens)[-1]
        return last

    def choices(self, prompt: Sequence[int], answer: Sequence[int]) -> Iterator[NDArray[np.float32]]:
        """Yield the logits that each token of `answer` was sampled from, as a single array."""
        yield self._run((*prompt, *answer[:-1]))[len(prompt) - 1 :]

    @torch.no_grad()
    def _run(self, tokens: Sequence[int], padding: int = 0) -> NDArray[np.float32]:
        """Run one forward pass, and return logits of shape (len(tokens), vocabulary)."""
        window = [*tokens, *[padding] * (self._context - len(tokens))]
        batch = {self._input: torch.tensor([window], dtype=torch.int64).to(self._device)}
        logits = self._runner.run(self._tensors, batch, RandomStream("evaluation", 0))[LOGITS]
        rows: NDArray[np.float32] = logits[0, : len(tokens), :VOCABULARY].float().cpu().numpy()
        if not np.isfinite(rows).all():
            raise ExecutionFailed("the model returns NaN or infinity for this text")
        return rows

    def _check_causal(self) -> None:
        start = [position % END for position in range(self._context // 2)]
        logits, other_logits = (self._run(start, padding) for padding in _PADDINGS)
        if logits.shape[-1] != VOCABULARY:
            fix = f"end with {VOCABULARY}: 256 bytes and the end token"
            raise LocalError(f"returns {logits.shape[-1]} logits per token", field="model.program", fix=fix)
        if not np.array_equal(logits, other_logits):
            raise LocalError("attends to future tokens", field="model.program", fix="use a causal attention mask")


def _read_weights(document: ProgramDocument, weights: bytes) -> dict[str, NDArray[np.generic]]:
    """Read the weights, whose names, dtypes and shapes must match the document exactly."""
    try:
        arrays = read_tensors(weights)
        layout = layout_of(arrays)
    except BadTensors as error:
        raise LocalError(str(error), field="model.weights", fix="deliver the weights again") from None
    expected = {tensor.name: (tensor.dtype, tensor.shape) for tensor in document.tensors}
    if layout != expected:
        mismatch = sorted(set(layout.items()) ^ set(expected.items()), key=lambda item: item[0])[0][0]
        fix = "deliver the weights that this graph was captured with"
        raise LocalError(f"do not belong to this model: see tensor {mismatch[:60]!a}", field="model.weights", fix=fix)
    for name, array in arrays.items():
        if array.dtype.kind == "f" and not np.isfinite(array).all():
            raise LocalError(f"tensor {name!r} holds NaN or infinity", field="model.weights", fix="train it again")
    return arrays
