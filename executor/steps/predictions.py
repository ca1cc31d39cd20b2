"""Validates prediction orders, and computes each batch's outputs as a pure function of its number.

The buyer runs the checks before sending or paying anything, and every node repeats them.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from copy import copy
from dataclasses import dataclass

import numpy as np
import torch
from torch import Tensor

from ...protocol.errors import LocalError, RemoteError
from ...protocol.limits.data import STORED_MAX_BYTES
from ...protocol.limits.trade import UNITS_COMPUTED
from ...protocol.order import OUTPUTS, PredictOrder
from ...protocol.tree import Tree, leaf_hash, single
from ...protocol.units import Precision
from ..data.examples import Examples, FetchChunks, read_examples
from ..data.tensors import TYPES, Array, BadTensors, bytes_of_array, head_of, layout_of, read_tensors
from ..device.failures import classify_error
from ..program.calls import GraphRunner
from ..program.check import CheckedGraph, read_model, tensor_bytes
from ..program.dataflow import result_specs
from ..program.document import ProgramDocument, TensorSpec
from ..program.draws import RandomStream
from ..program.peak import peak_bytes
from ..program.precision import check_precision
from ..program.probed_node import middle_activation
from ..program.recompute import Tap
from ..program.variants import Variant, variant_graph
from ..program.work import pass_mflop
from .batches import gather, upload
from .frozen import FrozenWeights, read_frozen
from .model import TORCH_ERRORS
from .order import check_blobs
from .projection import project

_HALF_DTYPES = ("bfloat16", "float16")
_UNVERIFIABLE_DTYPES = (*_HALF_DTYPES, "complex64")


@dataclass(frozen=True, slots=True)
class CheckedPredictions:
    """A prediction order with its parsed graph, weights and data, validated by `check_predictions`."""

    order: PredictOrder
    document: ProgramDocument
    used: CheckedGraph
    frozen: FrozenWeights
    data: Examples

    @property
    def form(self) -> TensorSpec:
        """The dtype and shape of the outputs for the whole dataset."""
        batch_spec = self.used.results[OUTPUTS]
        return TensorSpec(batch_spec.dtype, (len(self.data), *batch_spec.shape[1:]))

    @property
    def result_bytes(self) -> int:
        """The size of the result file."""
        return len(head_of({OUTPUTS: (self.form.dtype, self.form.shape)})[0]) + tensor_bytes(self.form)

    @property
    def judged_bytes(self) -> int:
        """An upper bound on a juror's download of data and frozen weights."""
        return self.frozen.fetched_bytes + self.data.fetched_bytes(UNITS_COMPUTED, self.used.rows)

    @property
    def memory_bytes(self) -> int:
        """The peak memory use. The result exists twice while it is written, and operations need scratch space."""
        activations = peak_bytes(self.document, self.used.graph, self.frozen.converted)
        return self.frozen.memory_bytes + 2 * self.result_bytes + 2 * activations

    @property
    def work_mflop(self) -> int:
        """The estimated remaining work in MFLOP. Used only before a job starts."""
        return max(1, round(self.order.units * pass_mflop(self.used)))

    def rows(self, batch: int) -> slice:
        """Return the range of examples that `batch` covers."""
        return slice(batch * self.used.rows, min((batch + 1) * self.used.rows, len(self.data)))

    def tree(self, outputs: Array) -> Tree:
        """Build the claim's Merkle tree. Leaf 0 covers earlier outputs, and each further leaf covers one batch."""
        first = self.order.first_batch
        end = -(-len(outputs) // self.used.rows)
        parts = [slice(0, first * self.used.rows), *map(self.rows, range(first, end))]
        return Tree([leaf_hash(single(bytes_of_array(outputs[part]))) for part in parts])

    def read(self, result: bytes | memoryview, batches: int) -> Array:
        """Parse the outputs of the first `batches` batches from an untrusted file. Raises RemoteError if invalid."""
        expected_layout = {OUTPUTS: (self.form.dtype, (self.rows(batches - 1).stop, *self.form.shape[1:]))}
        try:
            tensors = read_tensors(result)
            if layout_of(tensors) != expected_layout:
                raise RemoteError(f"the result does not hold the outputs of {batches} batches")
        except BadTensors as error:
            raise RemoteError(f"the result {error}") from None
        return tensors[OUTPUTS]


def check_predictions(
    order: PredictOrder, blobs: Mapping[str, bytes | memoryview], fetch_chunks: FetchChunks | None = None
) -> CheckedPredictions:
    """Validate an order as far as possible without running it.

    `fetch_chunks` fetches missing data on demand; see `Examples`. Raises LocalError with field and fix.
    """
    check_blobs(order, blobs)
    document, evaluation = read_model(blobs[order.program])
    _check_program(document, evaluation)
    _check_types(document, evaluation, order.precision)
    data = read_examples(blobs[order.data], document, evaluation.graph, part="", fetch_chunks=fetch_chunks)
    batches = -(-len(data) // evaluation.rows)
    if len(data) < evaluation.rows:
        raise LocalError(
            f"has {len(data)} examples, but one batch needs {evaluation.rows}",
            field="data",
            fix="use a smaller batch_size",
        )
    if order.batches != batches:
        raise LocalError(
            f"is {order.batches}, but this data gives {batches}", field="batches", fix=f"set it to {batches}"
        )
    checked = CheckedPredictions(order, document, evaluation, read_frozen(order, document, blobs), data)
    if checked.result_bytes > STORED_MAX_BYTES:
        max_examples = len(data) * STORED_MAX_BYTES // checked.result_bytes
        fix = f"at most {STORED_MAX_BYTES >> 20} MiB: give {max_examples} examples at a time, or smaller outputs"
        raise LocalError(f"produces {checked.result_bytes >> 20} MiB for {len(data)} examples", field="model", fix=fix)
    return checked


def _check_program(document: ProgramDocument, evaluation: CheckedGraph) -> None:
    """Raise LocalError unless each batch can be verified independently."""
    if any(spec.kind != "fixed" for spec in document.tensors):
        raise LocalError("has tensors that change", field="program", fix="capture it again")
    output = evaluation.results.get(OUTPUTS)
    if output is None or len(evaluation.results) > 1 or output.shape[:1] != (evaluation.rows,) or 0 in output.shape:
        message = f"does not return one tensor {OUTPUTS!r} with a row for each example"
        raise LocalError(message, field="model", fix="return one tensor whose first dimension is the batch dimension")


def _check_types(document: ProgramDocument, evaluation: CheckedGraph, precision: Precision) -> None:
    """Raise LocalError unless jurors can compare the outputs at this precision."""
    check_precision(document, precision)
    output = evaluation.results[OUTPUTS].dtype
    half_dtypes = {spec.dtype for node in evaluation.graph.nodes for spec in result_specs(node)} & {*_HALF_DTYPES}
    if output in _UNVERIFIABLE_DTYPES or (half_dtypes and precision == "float32"):
        message = (
            f"computes in {min(half_dtypes, default=output)}, in which results differ too much between machines to be "
            "verified"
        )
        fix = 'call model.float(), or use precision="bf16"; and return real numbers'
        raise LocalError(message, field="model", fix=fix)
    if precision == "bf16" and not output.startswith("float"):
        message = f"returns {output}, and in bf16 honest machines may round to different integers"
        raise LocalError(message, field="model", fix='return scores, or use precision="float32"')


class BatchPredictor:
    """Computes any batch of a prediction order on one device."""

    def __init__(self, checked: CheckedPredictions, device: torch.device) -> None:
        self.checked = checked
        self._device = device
        self._fixed = checked.frozen.on(device)
        self._runner = GraphRunner(checked.document, checked.used.graph, device)

    @property
    def precision(self) -> Precision:
        """The precision that the order specifies."""
        return self.checked.order.precision

    def variant(self, name: Variant) -> BatchPredictor:
        """Return a predictor that runs the named variant of the graph, sharing weights and data."""
        document = self.checked.document
        clone = copy(self)
        clone._runner = GraphRunner(
            document, variant_graph(document.tensors, self.checked.used.graph, name), self._device
        )
        return clone

    def probes(self, batch: int, keys: Sequence[bytes]) -> tuple[bytes, ...]:
        """Return one probe per key, taken from a middle activation of the batch. Raises OrderAtFault if it fails."""
        node_index = middle_activation(self.checked.document.tensors, self.checked.used.graph, OUTPUTS)
        projections = [project(None, keys)]

        def record_probes(activation: Tensor) -> Tensor:
            projections.append(project(activation, keys))
            return activation

        if node_index is not None:
            self.outputs(batch, Tap(node_index, record_probes))
        return projections[-1]

    @torch.no_grad()
    def outputs(self, batch: int, tap: Tap | None = None) -> Tensor:
        """Return the model's outputs for `checked.rows(batch)`. Raises OrderAtFault if the batch fails."""
        checked = self.checked
        rows = checked.rows(batch)
        batch_size = checked.used.rows
        first = min(rows.start, len(checked.data) - batch_size)
        indices = np.arange(first, first + batch_size)
        examples = upload(gather(checked.data, indices, self._device), self._device)
        try:
            output = self._runner.run(self._fixed, examples, RandomStream("evaluation", 0, batch), tap=tap)[OUTPUTS]
        except TORCH_ERRORS as error:
            raise classify_error(error, f"batch {batch}", self._device) from None
        return output[rows.start - first :]


def empty_outputs(spec: TensorSpec) -> Array:
    """Allocate an uninitialized array for the outputs."""
    return np.empty(spec.shape, TYPES[spec.dtype])
