"""Validates a captured graph and estimates its cost, without torch and before any price is quoted.

The checks rely on the shapes that the graph declares. The first real step compares each declaration with torch's result
(see `calls.py`) and stops at the first mismatch, so no operator receives an undeclared shape. Scratch memory inside
operators is not declared; the worker's resource limits bound it.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import NoReturn

from ...protocol.causes import shortened
from ...protocol.errors import LocalError
from ...protocol.limits.compute import METRICS_MAX
from ..limits import ACTIVATION_MAX_BYTES, ELEMENTS_MAX, LIST_MAX, OPERATIONS_MAX, SHAPES_NODES_MAX
from .document import Graph, GraphNode, Input, ModelTensor, ProgramDocument, TensorSpec, decode_document
from .fused import FUSED
from .operations import SIZES, Operation, fits, operations, references

_NORMS = ("batch_norm.default", "instance_norm.default")
_SPLITS_BY_COUNT = ("chunk.default", "tensor_split.sections")  # these take the number of pieces as an argument
_SPLITS = ("unbind.int", "split.Tensor", *_SPLITS_BY_COUNT)
_UNSUPPORTED_BUFFER_DTYPES = ("bfloat16", "complex64")
_MULTIPLYING = ("matmul", "convolution", "attention", "recurrent", "cubic", "einsum")
LOSS_ITEMS = "loss:items"
METRIC_ITEMS = "metrics:items"
ITEMS = LOSS_ITEMS, METRIC_ITEMS
"""Outputs that count the items (such as labelled tokens) over which the loss and the other metrics are averaged.

They are not metrics themselves. The two counts differ if classes are weighted.
"""
EMPTY_ALLOWED = ("view", "write", "create", "map", "random")
"""Operator families that may read empty tensors. Some other operators would crash the process."""


@dataclass(frozen=True, slots=True)
class CheckedGraph:
    """A validated graph and the declared cost of one forward pass."""

    graph: Graph
    costs: tuple[int, ...]  # multiplications and additions of each node
    operations: int  # multiplications and additions of the whole pass
    activation_bytes: int
    metrics: tuple[str, ...]  # names of the scalar outputs, starting with the loss
    results: Mapping[str, TensorSpec]  # type and shape of each output

    @property
    def rows(self) -> int:
        """The number of examples in a batch."""
        return self.graph.inputs[0].shape[0]

    @property
    def shapes(self) -> tuple[tuple[int, ...], ...]:
        """The shape of each input."""
        return tuple(column.shape for column in self.graph.inputs)


@dataclass(frozen=True, slots=True)
class Program:
    """A validated document with a training graph. All its graphs have the same metrics."""

    document: ProgramDocument
    training: CheckedGraph
    evaluation: CheckedGraph
    other_shapes: tuple[CheckedGraph, ...] = ()

    @property
    def passes(self) -> tuple[CheckedGraph, ...]:
        """The training graph for each batch shape, indexed as in the batch plan."""
        return self.training, *self.other_shapes

    @property
    def counts_items(self) -> bool:
        """Whether every graph has the outputs ITEMS, by which batches are then weighted."""
        passes = *self.passes, self.evaluation
        return all(checked.results.get(name) == TensorSpec("float32", ()) for checked in passes for name in ITEMS)

    def bytes_of(self, *kinds: str) -> int:
        """Return the total size of the model tensors of the given kinds."""
        return sum(tensor_bytes(tensor) for tensor in self.document.tensors if tensor.kind in kinds)


def read_program(blob: bytes | memoryview) -> Program:
    """Parse and validate an untrusted training document. Raises LocalError that names the invalid field."""
    document = _read(blob)
    if document.training is None:
        _refuse("training", "is missing", "capture the module with its loss")
    training = _check_graph(document.training, document, "training")
    evaluation = _check_graph(document.evaluation, document, "evaluation")
    others = _check_other_shapes(document, training)
    for name, checked in (
        ("training", training),
        ("evaluation", evaluation),
        *(("other_shapes", checked) for checked in others),
    ):
        if "loss" not in checked.metrics:
            _refuse(f"{name}.outputs", "has no float32 scalar loss", "return the mean loss of the batch")
        if set(checked.metrics) != set(training.metrics):
            _refuse(
                f"{name}.outputs",
                f"has the metrics {shortened(', '.join(checked.metrics), 99)}, which differ from those of training",
            )
    return Program(document, training, evaluation, others)


def _check_other_shapes(document: ProgramDocument, training: CheckedGraph) -> tuple[CheckedGraph, ...]:
    graphs = document.other_shapes or ()
    if (nodes := sum(len(graph.nodes) for graph in graphs)) > SHAPES_NODES_MAX:
        _refuse("other_shapes", f"has {nodes} operations, and {SHAPES_NODES_MAX} are allowed", "pad to fewer lengths")
    kinds = [[(spec.name, spec.dtype, len(spec.shape)) for spec in graph.inputs] for graph in (training.graph, *graphs)]
    if any(kind != kinds[0] for kind in kinds):
        _refuse("other_shapes", "has a graph whose inputs differ from those of training")
    others = tuple(_check_graph(graph, document, f"other_shapes.{index}") for index, graph in enumerate(graphs))
    if len({checked.shapes for checked in (training, *others)}) <= len(others):
        _refuse("other_shapes", "has two graphs for one batch shape")
    return others


def read_model(blob: bytes | memoryview) -> tuple[ProgramDocument, CheckedGraph]:
    """Parse and validate an untrusted document for inference, and return it with its evaluation graph."""
    document = _read(blob)
    return document, _check_graph(document.evaluation, document, "evaluation")


def _read(blob: bytes | memoryview) -> ProgramDocument:
    """Parse a document and validate its tensor declarations, but not its graphs."""
    document = decode_document(blob)
    tensors_by_name: dict[str, ModelTensor] = {}
    for tensor in document.tensors:
        if tensor.name in tensors_by_name:
            _refuse("tensors", f"has {tensor.name!a} twice")
        if tensor.kind == "trained" and tensor.dtype != "float32":
            _refuse("tensors", f"trains {tensor.name!a}, which is {tensor.dtype}", "train in float32")
        if tensor.kind == "written" and tensor.dtype in _UNSUPPORTED_BUFFER_DTYPES:
            _refuse("tensors", f"writes {tensor.name!a}, which is {tensor.dtype}", "keep this buffer in float32")
        tensors_by_name[tensor.name] = tensor
    for span in document.still:
        trained = tensors_by_name.get(span.name)
        if trained is None or trained.kind != "trained" or not span.first < span.end <= math.prod(trained.shape):
            _refuse("still", f"refers to elements of {span.name!a} that are not trainable")
    for alias, name in document.aliases.items():
        if alias in tensors_by_name or name not in tensors_by_name:
            _refuse("aliases", f"{alias!a} is not an alias of a tensor")
    return document


def _refuse(field: str, message: str, fix: str = "capture it again") -> NoReturn:
    raise LocalError(message, field=f"program.{field}", fix=fix)


def tensor_bytes(spec: TensorSpec | ModelTensor | Input) -> int:
    """Return a tensor's size in bytes."""
    return math.prod(spec.shape) * SIZES[spec.dtype]


def _check_graph(graph: Graph, document: ProgramDocument, name: str) -> CheckedGraph:
    names = [column.name for column in graph.inputs]
    if len(set(names)) != len(names):
        _refuse(f"{name}.inputs", "has a duplicate name")
    rows = {column.shape[0] if column.shape else 0 for column in graph.inputs}
    if len(rows) > 1 or 0 in rows:
        _refuse(f"{name}.inputs", "differ in their first dimension", "give each example one row in every input")
    walk = _CheckWalk(document.tensors, graph.inputs, f"{name}.nodes")
    costs = []
    for index, node in enumerate(graph.nodes):
        previous_total = walk.operations
        walk.add(index, node)
        costs.append(walk.operations - previous_total)
    results = dict[str, TensorSpec]()
    for output, slot in graph.outputs.items():
        spec = walk.specs[slot] if slot < len(walk.specs) else None
        if not isinstance(spec, TensorSpec):
            _refuse(f"{name}.outputs", f"{output!a} is not a tensor of the graph")
        results[output] = spec
    scalar_outputs = [
        output for output, spec in results.items() if spec == TensorSpec("float32", ()) and output not in ITEMS
    ]
    if len(scalar_outputs) > METRICS_MAX:
        _refuse(f"{name}.outputs", f"has {len(scalar_outputs)} metrics", f"at most {METRICS_MAX}")
    metrics = tuple(sorted(scalar_outputs, key=lambda metric: metric != "loss"))
    return CheckedGraph(graph, tuple(costs), walk.operations, walk.activation_bytes, metrics, results)


class _CheckWalk:
    """Validates nodes in order, tracking each value's declared spec and the total cost."""

    def __init__(self, tensors: Sequence[ModelTensor], inputs: Sequence[Input], field: str) -> None:
        self.specs: list[TensorSpec | tuple[TensorSpec | None, ...] | None] = [
            TensorSpec(spec.dtype, spec.shape) for spec in tensors
        ]
        self.specs += [TensorSpec(spec.dtype, spec.shape) for spec in inputs]
        self._written = {slot for slot, tensor in enumerate(tensors) if tensor.kind == "written"}
        self._field = field
        self.operations = self.activation_bytes = 0
        for slot in range(len(self.specs)):
            self._check_size(slot, "")

    def add(self, index: int, node: GraphNode) -> None:
        """Check one node, and count what it costs."""
        location = f"[{index}] {node.operation[:60]!a}"
        operation = operations().get(node.operation)
        if operation is None:
            _refuse(
                self._field + location, "is not an operator that nodes support", "write it with other PyTorch functions"
            )
        self._check_arguments(operation, node, location)
        slots = references([node.args, *node.named.values()])
        input_shapes = [self._spec(slot, location).shape for slot in slots if not isinstance(self.specs[slot], tuple)]
        sizes = [math.prod(shape) for shape in input_shapes]
        if operation.family not in EMPTY_ALLOWED and 0 in sizes:
            _refuse(self._field + location, "reads an empty tensor")
        self._check_effects(node, location)
        self.specs.append(node.result if node.results is None else node.results)
        output_specs = self._check_size(len(self.specs) - 1, location)
        if operation.family not in ("view", "write"):
            self.activation_bytes += sum(tensor_bytes(spec) for spec in output_specs)
        output_sizes = [math.prod(spec.shape) for spec in output_specs]
        self.operations += sum(output_sizes) + sum(sizes)
        if node.operation in FUSED:
            self.operations += self._fused_operations(node, location)
        elif operation.family in _MULTIPLYING:
            self.operations += _product_flops(
                operation.family, input_shapes, output_sizes[0] if output_sizes else 0, node.args
            )
        if self.activation_bytes > ACTIVATION_MAX_BYTES or self.operations > OPERATIONS_MAX:
            _refuse(
                self._field + location,
                "makes one step exceed a node's memory or compute limit",
                "use a smaller batch or model",
            )

    def _fused_operations(self, node: GraphNode, location: str) -> int:
        try:
            return FUSED[node.operation](node, self.specs).operations
        except ValueError as error:
            _refuse(self._field + location, f"needs {error}")

    def _spec(self, slot: int, location: str) -> TensorSpec:
        spec = self.specs[slot]
        if not isinstance(spec, TensorSpec):
            _refuse(self._field + location, "refers to a value that is not a tensor")
        return spec

    def _check_arguments(self, operation: Operation, node: GraphNode, location: str) -> None:
        if not operation.required_count <= len(node.args) <= len(operation.positional):
            _refuse(self._field + location, f"has {len(node.args)} arguments, but takes {len(operation.positional)}")
        pairs = [*zip(operation.positional, node.args, strict=False)]
        if node.named:
            pairs += [(operation.named.get(key, ""), value) for key, value in node.named.items()]
        for kind, value in pairs:
            if not kind or not fits(kind, value, len(self.specs)):
                _refuse(self._field + location, f"cannot take {ascii(value)[:60]}")

    def _check_effects(self, node: GraphNode, location: str) -> None:
        """Reject calls that would crash, corrupt memory, write secretly, take minutes, or vary in shape."""
        if self._has_dynamic_shape(node, location):
            fix = "pass the number of classes, and multiply by a mask instead of selecting"
            _refuse(self._field + location, "has a data-dependent output shape", fix)
        if node.operation in _NORMS and node.args[5] and not set(references(node.args[3:5])) <= self._written:
            _refuse(self._field + location, "writes to a tensor that is not declared as mutable")
        if node.operation == "_weight_norm.default" and not self._fits_norm(node, location):
            _refuse(self._field + location, "has norms that do not match its rows")
        is_integral = node.result is not None and node.result.dtype.startswith("int")
        if node.named.get("rounding_mode") == "trunc" and is_integral:
            fix = "use rounding_mode='floor'"
            _refuse(self._field + location, "would crash the process when the smallest integer is divided by -1", fix)
        if node.operation == "grid_sampler.default" and not {*node.args[2:4]} <= {0, 1, 2}:
            _refuse(
                self._field + location,
                "has an invalid interpolation or padding mode, and would return uninitialized memory",
            )
        if node.operation == "lstm.input" and not self._fits_lstm(node, location):
            _refuse(self._field + location, "has hidden states or weights that do not match its input")
        if node.operation in _SPLITS:
            source_slots = references(node.args[:1])
            if not source_slots or _piece_count(node, self._spec(source_slots[0], location)) > LIST_MAX:
                _refuse(self._field + location, f"makes more than {LIST_MAX} pieces")

    def _has_dynamic_shape(self, node: GraphNode, location: str) -> bool:
        """Return whether the output shape depends on data, so that one batch would not bound the memory of others."""
        if node.operation == "one_hot.default":
            return len(node.args) < 2 or node.args[1] < 0
        index_slots = references(node.args[1:]) if node.operation == "index.Tensor" else []
        return any(self._spec(slot, location).dtype in ("bool", "uint8") for slot in index_slots)

    def _fits_norm(self, node: GraphNode, location: str) -> bool:
        """Return whether weight norm has one magnitude per row. torch does not check, and reads out of bounds."""
        specs = [self._spec(slot, location) for slot in references(node.args[:2])]
        dim = node.args[2] if len(node.args) > 2 else 0
        if len(specs) < 2 or not 0 <= dim < len(specs[0].shape):
            return False
        rows, magnitudes = specs
        return magnitudes == TensorSpec(
            rows.dtype, tuple(size if index == dim else 1 for index, size in enumerate(rows.shape))
        )

    def _fits_lstm(self, node: GraphNode, location: str) -> bool:
        """Return whether all LSTM states and weights have valid shapes. torch would write out of bounds otherwise."""
        if not references(node.args[:1]):
            return False
        x, *operands = (self._spec(slot, location) for slot in references(node.args[:3]))
        biases, layers, _, _, bidirectional, batch_first = node.args[3:]
        directions = 1 + bidirectional
        if (
            len(operands) < 2
            or len(x.shape) != 3
            or not operands[0].shape
            or not operands[1].shape
            or not 0 < layers < len(operands)
        ):
            return False
        hidden = operands[0].shape[-1]
        cell = operands[1].shape[-1]
        expected_shapes = [(directions * layers, x.shape[not batch_first], size) for size in (hidden, cell)]
        for layer in range(layers):
            gates = (4 * cell, directions * hidden if layer else x.shape[2]), (4 * cell, hidden)
            expected_shapes += directions * [*gates, *2 * biases * [(4 * cell,)], *(hidden != cell) * [(hidden, cell)]]
        return operands == [TensorSpec(x.dtype, shape) for shape in expected_shapes]

    def _check_size(self, slot: int, location: str) -> list[TensorSpec]:
        """Return the specs of a value's tensors, after checking that none is too large."""
        declaration = self.specs[slot]
        specs = [
            spec for spec in (declaration if isinstance(declaration, tuple) else [declaration]) if spec is not None
        ]
        for spec in specs:
            if math.prod(spec.shape) > ELEMENTS_MAX:
                _refuse(self._field + location, f"has a tensor of {math.prod(spec.shape)} elements")
        return specs


def _piece_count(node: GraphNode, spec: TensorSpec) -> int:
    """Return how many tensors a splitting operation produces."""
    if node.operation in _SPLITS_BY_COUNT:
        return int(node.args[1])
    index = 1 if node.operation == "unbind.int" else 2
    dim = node.args[index] if len(node.args) > index else 0
    size = spec.shape[dim] if -len(spec.shape) <= dim < len(spec.shape) else 0
    return size if node.operation == "unbind.int" else -(-size // max(1, node.args[1]))


def _product_flops(family: str, input_shapes: Sequence[Sequence[int]], out: int, args: list[object]) -> int:
    """Estimate the FLOPs of a compute-bound operator. Invalid shapes count as 0, since torch rejects them."""
    shapes = [shape for shape in input_shapes if shape]
    match family:
        case "matmul" if shapes:
            return 2 * out * max(shape[-1] for shape in shapes)
        case "convolution" if len(shapes) > 1:
            # The weight is the second operand, or the third if the first is an output gradient.
            weight = shapes[2] if len(shapes) > 2 and len(shapes[2]) > 1 else shapes[1]
            return 2 * max(out, math.prod(shapes[0])) * math.prod(weight[1:])
        case "attention" if len(shapes) > 1 and len(shapes[1]) > 1:
            return 4 * math.prod(shapes[0]) * shapes[1][-2]
        case "recurrent" if shapes:
            return 2 * math.prod(shapes[0][:-1]) * sum(math.prod(shape) for shape in shapes if len(shape) == 2)
        case "cubic" if shapes:
            return 30 * max(math.prod(shape) * max(shape) for shape in shapes)
        case "einsum":
            return 2 * math.prod(_index_sizes(str(args[0]), shapes).values())
        case _:
            return 0


def _index_sizes(equation: str, shapes: Collection[Sequence[int]]) -> Mapping[str, int]:
    """Return the size of each index in an einsum equation."""
    letters = [letter for letter in equation.split("->")[0] if letter.isalpha()]
    return dict(zip(letters, (size for shape in shapes for size in shape), strict=False))
