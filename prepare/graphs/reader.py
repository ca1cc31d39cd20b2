"""Reads a model graph (docs/reference/graph.md) from untrusted JSON, without torch.

The topology is checked first, then shapes and sizes. Every refusal is a LocalError that names the path of the field.
"""

from __future__ import annotations

import math
import re
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from graphlib import CycleError, TopologicalSorter
from typing import Any, Literal, NoReturn

from ...protocol.errors import LocalError, LocatedError
from ..limits import GRAPH_ACTIVATIONS_MAX_BYTES, GRAPH_MAX_BYTES, GRAPH_NODES_MAX, GRAPH_PARAMETERS_MAX, GRAPH_RANK_MAX
from .documents import parse_json
from .names import is_trainable_id
from .operations import OPS, Args, ArgValue, OperationError, Shape

FIELD = "model_definition"
INPUT = "input"
"""The name by which nodes refer to the model's input."""
ID_PATTERN = re.compile(r"[a-z][a-z0-9_]{0,47}")
_SIDE_MAX = 1 << 24


@dataclass(frozen=True, slots=True)
class JsonGraphNode:
    """One operation. In a `JsonGraph`, its arguments are valid and complete. `position` is its index in the file."""

    id: str
    op: str
    inputs: tuple[str, ...]
    args: Args
    position: int


@dataclass(frozen=True, slots=True)
class JsonGraph:
    """A validated model. Shapes describe a single example, and sizes are element counts."""

    input_shape: Shape
    input_dtype: Literal["float32", "int64"]
    nodes: tuple[JsonGraphNode, ...]
    """The nodes in topological order."""
    output: str
    output_shape: Shape
    parameters: int
    activations: int
    """The number of elements that the forward pass keeps for one example."""


def parse_graph(definition: object) -> JsonGraph:
    """Check a graph, given as JSON text or as the object that it holds. Raises LocalError."""
    document = _load(definition)
    shape, dtype = check_input(document["input"])
    nodes = _check_nodes(document["nodes"])
    if not nodes:
        _refuse("nodes", "is not a list of nodes", "write at least one node")
    for name, node in nodes.items():
        check_input_count(node)
        arguments = {argument: check_argument(node, argument) for argument in OPS[node.op].args}
        nodes[name] = replace(node, args=arguments)
    output = document["output"]
    if not isinstance(output, str) or output not in nodes:
        _refuse("output", "names no node", "write the id of the last node")
    ordered = _sort(nodes, output)
    return _measure(shape, dtype, ordered, output)


def parse_outline(definition: object) -> tuple[dict[str, Any], dict[str, JsonGraphNode]]:
    """Return the document and the nodes of a graph that may be unfinished. Raises LocalError if it cannot be drawn.

    Only keys, ids and operations are checked. Arguments stay as they were written, and the output may be "".
    """
    document = _load(definition)
    _check_keys("input", document["input"], {"shape", "dtype"})
    nodes = _check_nodes(document["nodes"])
    if document["output"] not in ("", *nodes):
        _refuse("output", "names no node", "write the id of the last node")
    return document, nodes


def check_batch(graph: JsonGraph, batch_size: int, field: str) -> None:
    """Raise LocalError for a batch whose activations would be too large."""
    if (size_bytes := 4 * graph.activations * batch_size) > GRAPH_ACTIVATIONS_MAX_BYTES:
        fix = f"at most {GRAPH_ACTIVATIONS_MAX_BYTES // (4 * graph.activations)}"
        raise LocalError(f"{batch_size} examples need {size_bytes >> 20} MiB of activations", field=field, fix=fix)


def _refuse(path: str, message: str, fix: str) -> NoReturn:
    raise LocalError(message, field=f"{FIELD}.{path}" if path else FIELD, fix=fix)


def _load(definition: object) -> dict[str, object]:
    document = parse_json(definition, FIELD, GRAPH_MAX_BYTES) if isinstance(definition, str | bytes) else definition
    _check_keys("", document, {"version", "input", "nodes", "output"})
    assert isinstance(document, dict)
    if type(document["version"]) is not int or document["version"] != 1:
        _refuse("version", "is not 1", 'write "version": 1')
    return document


def _check_keys(path: str, value: object, required_keys: set[str]) -> None:
    if not isinstance(value, dict):
        _refuse(path, "is not an object", f"write an object with {', '.join(sorted(required_keys))}")
    for key in value:
        if key not in required_keys:
            _refuse(
                f"{path}.{_printable(key)}".lstrip("."), "is not known", f"one of {', '.join(sorted(required_keys))}"
            )
    for key in sorted(required_keys - set(value)):
        _refuse(f"{path}.{key}".lstrip("."), "is missing", "add it; see docs/reference/graph.md")


def _printable(key: str) -> str:
    """Escape and shorten an untrusted key for a one-line message."""
    return key if len(key) <= 40 and key.isidentifier() and key.isascii() else ascii(key[:40])


def check_input(value: object) -> tuple[Shape, Literal["float32", "int64"]]:
    """Return the shape and the type of a graph's input. Raises LocalError."""
    _check_keys("input", value, {"shape", "dtype"})
    assert isinstance(value, dict)
    shape = value["shape"]
    dtype = value["dtype"]
    if not isinstance(shape, list) or not 1 <= len(shape) <= GRAPH_RANK_MAX:
        _refuse("input.shape", "is not a list of 1 to 5 sizes", "write the shape of one example")
    if not all(type(side) is int and 1 <= side <= _SIDE_MAX for side in shape):
        _refuse("input.shape", "has a size that is not a positive integer", "write the shape of one example")
    if math.prod(shape) > _SIDE_MAX:
        _refuse("input.shape", f"has {math.prod(shape)} elements", f"at most {_SIDE_MAX}")
    if dtype == "float32":
        return tuple(shape), "float32"
    if dtype == "int64":
        return tuple(shape), "int64"
    _refuse("input.dtype", "is not a known type", '"float32", or "int64" for indices')


def _check_nodes(value: object) -> dict[str, JsonGraphNode]:
    if not isinstance(value, list):
        _refuse("nodes", "is not a list of nodes", "write at least one node")
    if len(value) > GRAPH_NODES_MAX:
        _refuse("nodes", f"has {len(value)} nodes", f"at most {GRAPH_NODES_MAX}")
    nodes: dict[str, JsonGraphNode] = {}
    for position, item in enumerate(value):
        node = _check_node(position, item)
        if node.id in nodes:
            first = nodes[node.id].position
            _refuse(f"nodes[{position}].id", f"repeats nodes[{first}]", "give it another id")
        nodes[node.id] = node
    for node in nodes.values():
        for index, source in enumerate(node.inputs):
            if source != INPUT and source not in nodes:
                path = f"nodes[{node.position}].in[{index}]"
                _refuse(path, f"names no node: {source[:48]!a}", f'use "{INPUT}" or the id of a node')
    return nodes


def _check_node(position: int, value: object) -> JsonGraphNode:
    path = f"nodes[{position}]"
    value = {"args": {}} | value if isinstance(value, dict) else value
    _check_keys(path, value, {"id", "op", "in", "args"})
    assert isinstance(value, dict)
    name = value["id"]
    kind = value["op"]
    sources = value["in"]
    if not isinstance(name, str) or not ID_PATTERN.fullmatch(name) or name == INPUT:
        _refuse(f"{path}.id", "is not an id", "a lowercase letter, then lowercase letters, digits or _, 48 at most")
    if not isinstance(kind, str) or kind not in OPS:
        _refuse(
            f"{path}.op", f"{ascii(kind)[:40]} is not a supported operation", "see the table in docs/reference/graph.md"
        )
    if not isinstance(sources, list) or not all(isinstance(source, str) for source in sources):
        _refuse(f"{path}.in", "is not a list of ids", f'for example ["{INPUT}"]')
    return JsonGraphNode(name, kind, tuple(sources), _check_argument_names(path, kind, value["args"]), position)


def _check_argument_names(path: str, kind: str, arguments: object) -> dict[str, ArgValue]:
    specs = OPS[kind].args
    if not isinstance(arguments, dict):
        _refuse(f"{path}.args", "is not an object", "write {} when there are none")
    for name in arguments:
        if name not in specs:
            _refuse(f"{path}.args.{_printable(name)}", f"is unknown to {kind}", ", ".join(specs) or "it takes none")
    return arguments


def check_input_count(node: JsonGraphNode) -> None:
    """Raise LocalError if a node has too few or too many inputs."""
    low, high = OPS[node.op].inputs
    if not low <= len(node.inputs) <= high:
        fix = f"{node.op} takes {low if low == high else f'{low} to {high}'}"
        _refuse(f"nodes[{node.position}].in", f"has {len(node.inputs)} ids", fix)


def check_argument(node: JsonGraphNode, name: str) -> ArgValue:
    """Return the value of one of a node's arguments, or its default. Raises LocalError."""
    path = f"nodes[{node.position}].args.{name}"
    arg = OPS[node.op].args[name]
    if name not in node.args and arg.default is None:
        _refuse(path, "is missing", f"add {arg.describe()}")
    try:
        return arg.check(name, node.args.get(name, arg.default))
    except OperationError as error:
        _refuse(path, str(error), f"use {arg.describe()}")


def check_input_type(node: JsonGraphNode, dtype: str) -> None:
    """Raise LocalError if a node gets indices in place of numbers, or the reverse. `dtype` is the graph input's."""
    takes_indices = OPS[node.op].takes_indices
    if takes_indices != (dtype == "int64" and INPUT in node.inputs):
        expected_type = "indices (int64)" if takes_indices else "numbers (float32)"
        fix = "change input.dtype, or put an Embedding first"
        _refuse(f"nodes[{node.position}].in", f"{node.op} takes {expected_type}", fix)


def check_trainable_id(node: JsonGraphNode) -> None:
    """Raise LocalError if PyTorch cannot train a node under its id. The node's arguments must be valid."""
    if not is_trainable_id(node.id, OPS[node.op].parameters(node.args) > 0):
        _refuse(f"nodes[{node.position}].id", f"the name {node.id} is reserved by PyTorch", "rename the node")


def output_shape(node: JsonGraphNode, input_shapes: tuple[Shape, ...]) -> Shape:
    """Return the shape that a node with valid arguments produces. Raises LocalError."""
    path = f"nodes[{node.position}]"
    try:
        shape = OPS[node.op].shape(node.args, input_shapes)
    except OperationError as error:
        error_path = f"{path}.args.{error.arg}" if error.arg else path
        place = f"{node.id} ({node.op})"
        problem = f": {error}"
        fix = "make it fit its input"
        if len(input_shapes) > 1 and not error.arg:
            branches = (f"{name} has {list(shape)}" for name, shape in zip(node.inputs, input_shapes, strict=True))
            problem += f", but {' and '.join(branches)}"
            fix = "change the layers of one of these branches"
        raise LocatedError(place, problem, field=f"{FIELD}.{error_path}", fix=fix) from None
    if len(shape) > GRAPH_RANK_MAX:
        _refuse(path, f"has {len(shape)} dimensions", f"at most {GRAPH_RANK_MAX}")
    return shape


def topological_order(nodes: dict[str, JsonGraphNode]) -> list[JsonGraphNode]:
    """Order nodes after their inputs, without recursion. Nodes in or after a cycle are left out."""
    sorter = TopologicalSorter[str](dict.fromkeys(nodes, ()))  # The file's order decides among nodes that are ready.
    for name, node in nodes.items():
        sorter.add(name, *set(node.inputs) - {INPUT})
    with suppress(CycleError):  # The nodes before a cycle still become ready.
        sorter.prepare()
    ordered = list[JsonGraphNode]()
    while names := sorter.get_ready():
        ordered += (nodes[name] for name in names)
        sorter.done(*names)
    return ordered


def _sort(nodes: dict[str, JsonGraphNode], output: str) -> list[JsonGraphNode]:
    """Order nodes after their inputs; refuse cycles and nodes that the output does not need."""
    ordered = topological_order(nodes)
    if len(ordered) < len(nodes):
        ordered_ids = {node.id for node in ordered}
        stuck = next(node for name, node in nodes.items() if name not in ordered_ids)
        _refuse(f"nodes[{stuck.position}].in", f"node {stuck.id} depends on its own output", "break the cycle")
    used_ids = set(_ancestors(nodes, output))
    for node in nodes.values():
        if node.id not in used_ids:
            _refuse(f"nodes[{node.position}]", f"the output of node {node.id} is never used", "use it or remove it")
    return ordered


def _ancestors(nodes: dict[str, JsonGraphNode], output: str) -> Iterator[str]:
    """Yield `output` and the id of every node that it depends on."""
    seen = {output, INPUT}
    stack = [output]
    while stack:
        name = stack.pop()
        yield name
        new_sources = [source for source in dict.fromkeys(nodes[name].inputs) if source not in seen]
        seen.update(new_sources)
        stack.extend(new_sources)


def _measure(shape: Shape, dtype: Literal["float32", "int64"], ordered: list[JsonGraphNode], output: str) -> JsonGraph:
    shapes: dict[str, Shape] = {INPUT: shape}
    parameters = 0
    activations = math.prod(shape)
    for node in ordered:
        op = OPS[node.op]
        path = f"nodes[{node.position}]"
        check_input_type(node, dtype)
        result = output_shape(node, tuple(shapes[source] for source in node.inputs))
        shapes[node.id] = result
        parameters += op.parameters(node.args)
        activations += math.prod(result) + op.scratch(node.args, result)
        if parameters > GRAPH_PARAMETERS_MAX:
            _refuse(path, f"brings the model to {parameters} parameters", f"at most {GRAPH_PARAMETERS_MAX}")
        if 4 * activations > GRAPH_ACTIVATIONS_MAX_BYTES:
            size_mib = 4 * activations >> 20
            _refuse(path, f"brings one example to {size_mib} MiB of activations", "make the model smaller")
    if parameters == 0:
        _refuse("nodes", "has nothing to train", "add a layer with parameters")
    return JsonGraph(shape, dtype, tuple(ordered), output, shapes[output], parameters, activations)
