"""Whether a program may run here, and what it costs: integers only, without torch, before any price is named.

Sizes are as the program claims them. The first real step holds each claim against what torch gives (`calls.py`), so the
first lie ends it, and until then every operand was what it was said to be. Scratch memory inside an operation is in no
claim: the worker process has its own limits.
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
_COUNTED = ("chunk.default", "tensor_split.sections")  # these say how many pieces they make
_PIECES = ("unbind.int", "split.Tensor", *_COUNTED)
_UNWRITTEN = ("bfloat16", "complex64")
_MULTIPLYING = ("matmul", "convolution", "attention", "recurrent", "cubic", "einsum")
ITEMS = LOSS_ITEMS, METRIC_ITEMS = "loss:items", "metrics:items"
"""Outputs that are no metrics: how many items, such as labelled tokens, the loss of a batch is the mean of, and its
other metrics. The two differ where classes have weights."""
EMPTY_ALLOWED = ("view", "write", "create", "map", "random")
"""Families whose operations may read tensors without numbers. Some of the others would end the process."""


@dataclass(frozen=True, slots=True)
class CheckedGraph:
    """A checked graph, and what one pass from a batch to its outputs costs, as claimed."""

    graph: Graph
    costs: tuple[int, ...]  # multiplications and additions of each node
    operations: int  # the same of the whole pass
    activation_bytes: int
    metrics: tuple[str, ...]  # outputs that are one number for each batch, the loss first
    results: Mapping[str, TensorSpec]  # type and shape of each output

    @property
    def rows(self) -> int:
        """Examples of a batch."""
        return self.graph.inputs[0].shape[0]

    @property
    def shapes(self) -> tuple[tuple[int, ...], ...]:
        """The shape of each input."""
        return tuple(one.shape for one in self.graph.inputs)


@dataclass(frozen=True, slots=True)
class Program:
    """A checked document that can be trained. All of its passes have the same metrics."""

    document: ProgramDocument
    training: CheckedGraph
    evaluation: CheckedGraph
    other_shapes: tuple[CheckedGraph, ...] = ()

    @property
    def passes(self) -> tuple[CheckedGraph, ...]:
        """The training pass for each shape of batch, by the number that a batch plan gives it."""
        return self.training, *self.other_shapes

    @property
    def counts_items(self) -> bool:
        """Whether every graph has the outputs ITEMS, by which batches are then weighted."""
        passes = *self.passes, self.evaluation
        return all(one.results.get(name) == TensorSpec("float32", ()) for one in passes for name in ITEMS)

    def bytes_of(self, *kinds: str) -> int:
        """Size of the tensors of these kinds."""
        return sum(form_bytes(held) for held in self.document.tensors if held.kind in kinds)


def read_program(blob: bytes | memoryview) -> Program:
    """A training from hostile bytes. Raises LocalError with the place in it that is wrong."""
    document = _read(blob)
    if document.training is None:
        _refuse("training", "is missing", "capture the module with its loss")
    training = _check_graph(document.training, document, "training")
    evaluation = _check_graph(document.evaluation, document, "evaluation")
    others = _check_other_shapes(document, training)
    for name, one in (("training", training), ("evaluation", evaluation), *(("other_shapes", one) for one in others)):
        if "loss" not in one.metrics:
            _refuse(f"{name}.outputs", "has no float32 scalar loss", "return the mean loss of the batch")
        if set(one.metrics) != set(training.metrics):
            _refuse(
                f"{name}.outputs",
                f"has the metrics {shortened(', '.join(one.metrics), 99)}, which differ from those of training",
            )
    return Program(document, training, evaluation, others)


def _check_other_shapes(document: ProgramDocument, training: CheckedGraph) -> tuple[CheckedGraph, ...]:
    graphs = document.other_shapes or ()
    if (nodes := sum(len(graph.nodes) for graph in graphs)) > SHAPES_NODES_MAX:
        _refuse("other_shapes", f"has {nodes} operations, and {SHAPES_NODES_MAX} are allowed", "pad to fewer lengths")
    kinds = [[(one.name, one.dtype, len(one.shape)) for one in graph.inputs] for graph in (training.graph, *graphs)]
    if any(kind != kinds[0] for kind in kinds):
        _refuse("other_shapes", "has a graph whose inputs differ from those of training")
    others = tuple(_check_graph(graph, document, f"other_shapes.{at}") for at, graph in enumerate(graphs))
    if len({one.shapes for one in (training, *others)}) <= len(others):
        _refuse("other_shapes", "has two graphs for one batch shape")
    return others


def read_model(blob: bytes | memoryview) -> tuple[ProgramDocument, CheckedGraph]:
    """A model that is only used, likewise."""
    document = _read(blob)
    return document, _check_graph(document.evaluation, document, "evaluation")


def _read(blob: bytes | memoryview) -> ProgramDocument:
    """A document whose parts fit one another, its graphs still unchecked."""
    document = decode_document(blob)
    kinds: dict[str, ModelTensor] = {}
    for held in document.tensors:
        if held.name in kinds:
            _refuse("tensors", f"has {held.name!a} twice")
        if held.kind == "trained" and held.dtype != "float32":
            _refuse("tensors", f"trains {held.name!a}, which is {held.dtype}", "train in float32")
        if held.kind == "written" and held.dtype in _UNWRITTEN:
            _refuse("tensors", f"writes {held.name!a}, which is {held.dtype}", "keep this buffer in float32")
        kinds[held.name] = held
    for still in document.still:
        trained = kinds.get(still.name)
        if trained is None or trained.kind != "trained" or not still.first < still.end <= math.prod(trained.shape):
            _refuse("still", f"refers to elements of {still.name!a} that are not trainable")
    for alias, name in document.aliases.items():
        if alias in kinds or name not in kinds:
            _refuse("aliases", f"{alias!a} is not an alias of a tensor")
    return document


def _refuse(place: str, message: str, fix: str = "capture it again") -> NoReturn:
    raise LocalError(message, field=f"program.{place}", fix=fix)


def form_bytes(form: TensorSpec | ModelTensor | Input) -> int:
    """Size of a tensor."""
    return math.prod(form.shape) * SIZES[form.dtype]


def _check_graph(graph: Graph, document: ProgramDocument, name: str) -> CheckedGraph:
    names = [one.name for one in graph.inputs]
    if len(set(names)) != len(names):
        _refuse(f"{name}.inputs", "has a duplicate name")
    rows = {one.shape[0] if one.shape else 0 for one in graph.inputs}
    if len(rows) > 1 or 0 in rows:
        _refuse(f"{name}.inputs", "differ in their first dimension", "give each example one row in every input")
    walk = _CheckWalk(document.tensors, graph.inputs, f"{name}.nodes")
    costs = []
    for place, node in enumerate(graph.nodes):
        before = walk.operations
        walk.add(place, node)
        costs.append(walk.operations - before)
    results = dict[str, TensorSpec]()
    for output, slot in graph.outputs.items():
        form = walk.known[slot] if slot < len(walk.known) else None
        if not isinstance(form, TensorSpec):
            _refuse(f"{name}.outputs", f"{output!a} is not a tensor of the graph")
        results[output] = form
    single = [output for output, form in results.items() if form == TensorSpec("float32", ()) and output not in ITEMS]
    if len(single) > METRICS_MAX:
        _refuse(f"{name}.outputs", f"has {len(single)} metrics", f"at most {METRICS_MAX}")
    metrics = tuple(sorted(single, key=lambda one: one != "loss"))
    return CheckedGraph(graph, tuple(costs), walk.operations, walk.activation_bytes, metrics, results)


class _CheckWalk:
    """Along the nodes, with the claimed form of each value so far."""

    def __init__(self, tensors: Sequence[ModelTensor], inputs: Sequence[Input], place: str) -> None:
        self.known: list[TensorSpec | tuple[TensorSpec | None, ...] | None] = [
            TensorSpec(one.dtype, one.shape) for one in tensors
        ]
        self.known += [TensorSpec(one.dtype, one.shape) for one in inputs]
        self._written = {slot for slot, held in enumerate(tensors) if held.kind == "written"}
        self._place = place
        self.operations = self.activation_bytes = 0
        for slot in range(len(self.known)):
            self._measure(slot, "")

    def add(self, place: int, node: GraphNode) -> None:
        """Check one node, and count what it costs."""
        where = f"[{place}] {node.operation[:60]!a}"
        operation = operations().get(node.operation)
        if operation is None:
            _refuse(
                self._place + where, "is not an operator that nodes support", "write it with other PyTorch functions"
            )
        self._check_arguments(operation, node, where)
        slots = references([node.args, *node.named.values()])
        read = [self._form(slot, where).shape for slot in slots if not isinstance(self.known[slot], tuple)]
        sizes = [math.prod(shape) for shape in read]
        if operation.family not in EMPTY_ALLOWED and 0 in sizes:
            _refuse(self._place + where, "reads an empty tensor")
        self._check_effects(node, where)
        self.known.append(node.result if node.results is None else node.results)
        made = self._measure(len(self.known) - 1, where)
        if operation.family not in ("view", "write"):
            self.activation_bytes += sum(form_bytes(form) for form in made)
        given = [math.prod(form.shape) for form in made]
        self.operations += sum(given) + sum(sizes)
        if node.operation in FUSED:
            self.operations += self._fused_operations(node, where)
        elif operation.family in _MULTIPLYING:
            self.operations += _products(operation.family, read, given[0] if given else 0, node.args)
        if self.activation_bytes > ACTIVATION_MAX_BYTES or self.operations > OPERATIONS_MAX:
            _refuse(
                self._place + where,
                "makes one step exceed a node's memory or compute limit",
                "use a smaller batch or model",
            )

    def _fused_operations(self, node: GraphNode, where: str) -> int:
        try:
            return FUSED[node.operation](node, self.known).operations
        except ValueError as error:
            _refuse(self._place + where, f"needs {error}")

    def _form(self, slot: int, where: str) -> TensorSpec:
        form = self.known[slot]
        if not isinstance(form, TensorSpec):
            _refuse(self._place + where, "refers to a value that is not a tensor")
        return form

    def _check_arguments(self, operation: Operation, node: GraphNode, where: str) -> None:
        if not operation.needed <= len(node.args) <= len(operation.places):
            _refuse(self._place + where, f"has {len(node.args)} arguments, but takes {len(operation.places)}")
        pairs = [*zip(operation.places, node.args, strict=False)]
        if node.named:
            pairs += [(operation.named.get(key, ""), value) for key, value in node.named.items()]
        for kind, value in pairs:
            if not kind or not fits(kind, value, len(self.known)):
                _refuse(self._place + where, f"cannot take {ascii(value)[:60]}")

    def _check_effects(self, node: GraphNode, where: str) -> None:
        """What torch would do without a trace, for minutes, or otherwise with each batch."""
        if self._varies(node, where):
            fix = "pass the number of classes, and multiply by a mask instead of selecting"
            _refuse(self._place + where, "has a data-dependent output shape", fix)
        if node.operation in _NORMS and node.args[5] and not set(references(node.args[3:5])) <= self._written:
            _refuse(self._place + where, "writes to a tensor that is not declared as mutable")
        if node.operation == "_weight_norm.default" and not self._fits_norm(node, where):
            _refuse(self._place + where, "has norms that do not match its rows")
        whole_numbers = node.result is not None and node.result.dtype.startswith("int")
        if node.named.get("rounding_mode") == "trunc" and whole_numbers:
            fix = "use rounding_mode='floor'"
            _refuse(self._place + where, "would crash the process when the smallest integer is divided by -1", fix)
        if node.operation == "grid_sampler.default" and not {*node.args[2:4]} <= {0, 1, 2}:
            _refuse(
                self._place + where,
                "has an invalid interpolation or padding mode, and would return uninitialized memory",
            )
        if node.operation == "lstm.input" and not self._fits_lstm(node, where):
            _refuse(self._place + where, "has hidden states or weights that do not match its input")
        if node.operation in _PIECES:
            whole = references(node.args[:1])
            if not whole or _pieces(node, self._form(whole[0], where)) > LIST_MAX:
                _refuse(self._place + where, f"makes more than {LIST_MAX} pieces")

    def _varies(self, node: GraphNode, where: str) -> bool:
        """Whether numbers decide about its shape: the first batch would say nothing about the memory of later ones."""
        if node.operation == "one_hot.default":
            return len(node.args) < 2 or node.args[1] < 0
        chosen = references(node.args[1:]) if node.operation == "index.Tensor" else []
        return any(self._form(slot, where).dtype in ("bool", "uint8") for slot in chosen)

    def _fits_norm(self, node: GraphNode, where: str) -> bool:
        """Whether there is one length for each row: torch does not look, and reads beyond their end."""
        forms = [self._form(slot, where) for slot in references(node.args[:2])]
        dim = node.args[2] if len(node.args) > 2 else 0
        if len(forms) < 2 or not 0 <= dim < len(forms[0].shape):
            return False
        rows, lengths = forms
        return lengths == TensorSpec(rows.dtype, tuple(side if at == dim else 1 for at, side in enumerate(rows.shape)))

    def _fits_lstm(self, node: GraphNode, where: str) -> bool:
        """Whether each state and weight has the shape that its place wants: torch does not look, and writes beyond
        their ends."""
        if not references(node.args[:1]):
            return False
        x, *held = (self._form(slot, where) for slot in references(node.args[:3]))
        biases, layers, _, _, both_ways, batch_first = node.args[3:]
        ways = 1 + both_ways
        if len(held) < 2 or len(x.shape) != 3 or not held[0].shape or not held[1].shape or not 0 < layers < len(held):
            return False
        hidden = held[0].shape[-1]
        cell = held[1].shape[-1]
        wanted = [(ways * layers, x.shape[not batch_first], size) for size in (hidden, cell)]
        for layer in range(layers):
            gates = (4 * cell, ways * hidden if layer else x.shape[2]), (4 * cell, hidden)
            wanted += ways * [*gates, *2 * biases * [(4 * cell,)], *(hidden != cell) * [(hidden, cell)]]
        return held == [TensorSpec(x.dtype, shape) for shape in wanted]

    def _measure(self, slot: int, where: str) -> list[TensorSpec]:
        """The forms of a value, each within the limits."""
        found = self.known[slot]
        forms = [form for form in (found if isinstance(found, tuple) else [found]) if form is not None]
        for form in forms:
            if math.prod(form.shape) > ELEMENTS_MAX:
                _refuse(self._place + where, f"has a tensor of {math.prod(form.shape)} elements")
        return forms


def _pieces(node: GraphNode, form: TensorSpec) -> int:
    """How many results a division of a tensor has."""
    if node.operation in _COUNTED:
        return int(node.args[1])
    place = 1 if node.operation == "unbind.int" else 2
    dim = node.args[place] if len(node.args) > place else 0
    side = form.shape[dim] if -len(form.shape) <= dim < len(form.shape) else 0
    return side if node.operation == "unbind.int" else -(-side // max(1, node.args[1]))


def _products(family: str, read: Sequence[Sequence[int]], out: int, args: list[object]) -> int:
    """Operations of those whose work is more than what they read and write. 0 for odd shapes: torch refuses them."""
    sides = [shape for shape in read if shape]
    match family:
        case "matmul" if sides:
            return 2 * out * max(shape[-1] for shape in sides)
        case "convolution" if len(sides) > 1:
            # its weight comes second, or third after the gradient of its result
            weight = sides[2] if len(sides) > 2 and len(sides[2]) > 1 else sides[1]
            return 2 * max(out, math.prod(sides[0])) * math.prod(weight[1:])
        case "attention" if len(sides) > 1 and len(sides[1]) > 1:
            return 4 * math.prod(sides[0]) * sides[1][-2]
        case "recurrent" if sides:
            return 2 * math.prod(sides[0][:-1]) * sum(math.prod(shape) for shape in sides if len(shape) == 2)
        case "cubic" if sides:
            return 30 * max(math.prod(shape) * max(shape) for shape in sides)
        case "einsum":
            return 2 * math.prod(_letters(str(args[0]), sides).values())
        case _:
            return 0


def _letters(equation: str, shapes: Collection[Sequence[int]]) -> Mapping[str, int]:
    """How long each index of an einsum runs."""
    letters = [letter for letter in equation.split("->")[0] if letter.isalpha()]
    return dict(zip(letters, (side for shape in shapes for side in shape), strict=False))
