"""The batches of an order of predictions as pure functions: number → outputs. Nothing is remembered between two calls.

A requester has its order checked here before anything is sent or paid, and every node does it again.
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
from ...protocol.order import PredictOrder
from ...protocol.tree import Tree, leaf_hash, single
from ...protocol.units import Precision
from ..data.examples import Bring, Examples, read_examples
from ..data.tensors import TYPES, Array, BadTensors, bytes_of_array, head_of, layout_of, read_tensors
from ..device.failures import at_fault
from ..program.calls import GraphRunner
from ..program.check import CheckedGraph, form_bytes, read_model
from ..program.dataflow import result_forms
from ..program.document import ProgramDocument, TensorSpec
from ..program.draws import RandomStream
from ..program.peak import peak_bytes
from ..program.precision import check_precision
from ..program.probed_node import middle_activation
from ..program.recompute import Tap
from ..program.variants import Variant, variant_graph
from .batches import gather, upload
from .frozen import FrozenWeights, read_frozen
from .model import REFUSALS
from .order import check_blobs, pass_mflop
from .projection import project

OUTPUTS = "outputs"  # what a program calls them, and the result's one tensor
_HALF = ("bfloat16", "float16")
_UNJUDGED = (*_HALF, "complex64")


@dataclass(frozen=True, slots=True)
class CheckedPredictions:
    """What a batch may trust."""

    order: PredictOrder
    document: ProgramDocument
    used: CheckedGraph
    frozen: FrozenWeights
    data: Examples

    @property
    def form(self) -> TensorSpec:
        """Of all outputs together."""
        one = self.used.results[OUTPUTS]
        return TensorSpec(one.dtype, (len(self.data), *one.shape[1:]))

    @property
    def result_bytes(self) -> int:
        """Of the result's file."""
        return len(head_of({OUTPUTS: (self.form.dtype, self.form.shape)})[0]) + form_bytes(self.form)

    @property
    def judged_bytes(self) -> int:
        """What a juror fetches of the data at most."""
        return self.frozen.fetched_bytes + self.data.fetched_bytes(UNITS_COMPUTED, self.used.rows)

    @property
    def memory_bytes(self) -> int:
        """The peak: the result exists twice while it is written, and operations need scratch memory."""
        activations = peak_bytes(self.document, self.used.graph, self.frozen.converted)
        return self.frozen.memory_bytes + 2 * self.result_bytes + 2 * activations

    @property
    def work_mflop(self) -> int:
        """10^6 floating-point operations that are left to do: only for estimates before a job."""
        return max(1, round(self.order.units * pass_mflop(self.used)))

    def rows(self, batch: int) -> slice:
        """The examples whose outputs a batch gives."""
        return slice(batch * self.used.rows, min((batch + 1) * self.used.rows, len(self.data)))

    def tree(self, outputs: Array) -> Tree:
        """What the claim's root stands over: leaf 0 covers what was there before, each other one a batch."""
        first = self.order.first_batch
        end = -(-len(outputs) // self.used.rows)
        parts = [slice(0, first * self.used.rows), *map(self.rows, range(first, end))]
        return Tree([leaf_hash(single(bytes_of_array(outputs[part]))) for part in parts])

    def read(self, result: bytes | memoryview, batches: int) -> Array:
        """The outputs of the first batches in a stranger's file. Raises RemoteError when they are none."""
        wanted = {OUTPUTS: (self.form.dtype, (self.rows(batches - 1).stop, *self.form.shape[1:]))}
        try:
            found = read_tensors(result)
            if layout_of(found) != wanted:
                raise RemoteError(f"the result does not hold the outputs of {batches} batches")
        except BadTensors as error:
            raise RemoteError(f"the result {error}") from None
        return found[OUTPUTS]


def check_predictions(
    order: PredictOrder, blobs: Mapping[str, bytes | memoryview], bring: Bring | None = None
) -> CheckedPredictions:
    """Check everything that can be known without computing. Raises LocalError with field and fix. `bring`: see
    `Examples`."""
    check_blobs(order, blobs)
    document, used = read_model(blobs[order.program])
    _check_program(document, used)
    _check_types(document, used, order.precision)
    data = read_examples(blobs[order.data], document, used.graph, part="", bring=bring)
    batches = -(-len(data) // used.rows)
    if len(data) < used.rows:
        raise LocalError(
            f"has {len(data)} examples, but one batch needs {used.rows}", field="data", fix="use a smaller batch_size"
        )
    if order.batches != batches:
        raise LocalError(
            f"is {order.batches}, but this data gives {batches}", field="batches", fix=f"set it to {batches}"
        )
    checked = CheckedPredictions(order, document, used, read_frozen(order, document, blobs), data)
    if checked.result_bytes > STORED_MAX_BYTES:
        fitting = len(data) * STORED_MAX_BYTES // checked.result_bytes
        fix = f"at most {STORED_MAX_BYTES >> 20} MiB: give {fitting} examples at a time, or smaller outputs"
        raise LocalError(f"produces {checked.result_bytes >> 20} MiB for {len(data)} examples", field="model", fix=fix)
    return checked


def _check_program(document: ProgramDocument, used: CheckedGraph) -> None:
    """Whether batches can be judged one by one."""
    if any(held.kind != "fixed" for held in document.tensors):
        raise LocalError("has tensors that change", field="program", fix="capture it again")
    found = used.results.get(OUTPUTS)
    if found is None or len(used.results) > 1 or found.shape[:1] != (used.rows,) or 0 in found.shape:
        message = f"does not return one tensor {OUTPUTS!r} with a row for each example"
        raise LocalError(message, field="model", fix="return one tensor whose first dimension is the batch dimension")


def _check_types(document: ProgramDocument, used: CheckedGraph, precision: Precision) -> None:
    """Whether jurors of this precision can compare the outputs."""
    check_precision(document, precision)
    output = used.results[OUTPUTS].dtype
    halves = {form.dtype for node in used.graph.nodes for form in result_forms(node)} & {*_HALF}
    if output in _UNJUDGED or (halves and precision == "float32"):
        message = (
            f"computes in {min(halves, default=output)}, in which results differ too much between machines to be "
            "verified"
        )
        fix = 'call model.float(), or use precision="bf16"; and return real numbers'
        raise LocalError(message, field="model", fix=fix)
    if precision == "bf16" and not output.startswith("float"):
        message = f"returns {output}, and in bf16 honest machines may round to different integers"
        raise LocalError(message, field="model", fix='return scores, or use precision="float32"')


class BatchPredictor:
    """Every batch of an order, on one device."""

    def __init__(self, checked: CheckedPredictions, device: torch.device) -> None:
        self.checked = checked
        self._device = device
        self._fixed = checked.frozen.on(device)
        self._calls = GraphRunner(checked.document, checked.used.graph, device)

    @property
    def precision(self) -> Precision:
        """The order's."""
        return self.checked.order.precision

    def variant(self, name: Variant) -> BatchPredictor:
        """The same batches, computed in another way; weights and data are shared."""
        document = self.checked.document
        other = copy(self)
        other._calls = GraphRunner(
            document, variant_graph(document.tensors, self.checked.used.graph, name), self._device
        )
        return other

    def probes(self, batch: int, keys: Sequence[bytes]) -> tuple[bytes, ...]:
        """The probe of a batch for each key, taken of a middle activation. Raises OrderAtFault."""
        place = middle_activation(self.checked.document.tensors, self.checked.used.graph, OUTPUTS)
        found = [project(None, keys)]

        def see(activation: Tensor) -> Tensor:
            found.append(project(activation, keys))
            return activation

        if place is not None:
            self.outputs(batch, Tap(place, see))
        return found[-1]

    @torch.no_grad()
    def outputs(self, batch: int, tap: Tap | None = None) -> Tensor:
        """What the model gives for the examples of `checked.rows(batch)`. Raises OrderAtFault."""
        checked = self.checked
        wanted = checked.rows(batch)
        whole = checked.used.rows
        first = min(wanted.start, len(checked.data) - whole)
        chosen = np.arange(first, first + whole)
        examples = upload(gather(checked.data, chosen, self._device), self._device)
        try:
            found = self._calls.run(self._fixed, examples, RandomStream("evaluation", 0, batch), tap=tap)[OUTPUTS]
        except REFUSALS as error:
            raise at_fault(error, f"batch {batch}", self._device) from None
        return found[wanted.start - first :]


def empty_outputs(form: TensorSpec) -> Array:
    """Room for them."""
    return np.empty(form.shape, TYPES[form.dtype])
