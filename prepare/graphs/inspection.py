"""Checks an unfinished graph for the model editor: every shape that is known, and every problem at its node.

The rules are the reader's, and `parse_graph` has the last word. Unlike a finished graph, a draft may leave out the
arguments that only repeat a size of their input, such as `in_features`. They are inferred.
"""

from __future__ import annotations

import json
import math
import re
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from graphlib import CycleError, TopologicalSorter
from typing import Any

from ...protocol.errors import LocalError, LocatedError
from ..limits import GRAPH_ACTIVATIONS_MAX_BYTES
from . import reader
from .operations import OPS, ArgValue, Shape
from .reader import FIELD, INPUT, JsonGraphNode


@dataclass(frozen=True, slots=True)
class GraphProblem:
    """One reason why a graph cannot be trained. `argument` names the value to change, if one is to blame."""

    message: str
    fix: str
    argument: str = ""


@dataclass(slots=True)
class GraphNodeReport:
    """What is known about a node. `inferred` has the arguments that follow from its input's shape."""

    shape: Shape | None = None
    parameters: int | None = None
    inferred: dict[str, Any] = field(default_factory=dict)
    problems: list[GraphProblem] = field(default_factory=list)


@dataclass(frozen=True, slots=True)
class GraphReport:
    """The findings for each node and for the input, by id. `problems` are those of the graph as a whole."""

    nodes: dict[str, GraphNodeReport]
    problems: list[GraphProblem]
    parameters: int
    is_valid: bool
    model_definition: dict[str, Any]
    """The graph with its inferred arguments written out."""


def inspect_graph(definition: object) -> GraphReport:
    """Check a draft. Raises LocalError only if it cannot be drawn, as with an unknown operation or a repeated id."""
    document, nodes = reader.parse_outline(definition)
    reports = {name: GraphNodeReport() for name in (INPUT, *nodes)}
    dtype = None
    with _recording(reports[INPUT]):
        reports[INPUT].shape, dtype = reader.check_input(document["input"])
    ordered_nodes = {node.id: node for node in reader.topological_order(nodes)} | nodes
    for node in ordered_nodes.values():
        _inspect_node(node, reports, dtype)
    problems = _inspect_topology(nodes, document["output"], reports)
    arguments = {name: reports[name].inferred | dict(node.args) for name, node in nodes.items()}
    completed_graph = _with_arguments(document, arguments)
    is_valid = False
    if not problems and not any(report.problems for report in reports.values()):
        try:
            reader.parse_graph(json.dumps(completed_graph, separators=(",", ":")))
            is_valid = True
        except LocalError as error:
            if position := re.match(rf"{FIELD}\.nodes\[(\d+)\]", error.field):
                reports[list(nodes)[int(position[1])]].problems.append(_problem(error))
            else:
                problems.append(GraphProblem(f"the model {error.message}", error.fix))
    parameters = sum(report.parameters or 0 for report in reports.values())
    return GraphReport(reports, problems, parameters, is_valid, completed_graph)


def as_draft(definition: object) -> dict[str, Any]:
    """Return a graph without the arguments that inference would restore, so that they follow later changes."""
    report = inspect_graph(definition)
    arguments = {}
    for node in report.model_definition["nodes"]:
        inferred = report.nodes[node["id"]].inferred
        arguments[node["id"]] = {
            name: value
            for name, value in node["args"].items()
            if name not in inferred or repr(value) != repr(inferred[name])  # True equals 1, but is an error.
        }
    return _with_arguments(report.model_definition, arguments)


def _with_arguments(document: dict[str, Any], arguments: dict[str, dict[str, Any]]) -> dict[str, Any]:
    return document | {"nodes": [node | {"args": arguments[node["id"]]} for node in document["nodes"]]}


def _inspect_node(node: JsonGraphNode, reports: dict[str, GraphNodeReport], dtype: str | None) -> None:
    report = reports[node.id]
    operation = OPS[node.op]
    input_shapes = _input_shapes(node, reports)
    if dtype and node.inputs:
        with _recording(report):
            reader.check_input_type(node, dtype)
    for name, argument in operation.args.items():
        if input_shapes and argument.input_axis is not None:
            size = input_shapes[0][argument.input_axis]
            report.inferred[name] = [size] if argument.kind == "ints" else size
    # A wrong size that can be inferred is reported, and the second attempt still finds the shapes after it.
    for arguments in (report.inferred | dict(node.args), dict(node.args) | report.inferred):
        checked_node = replace(node, args=_valid_arguments(replace(node, args=arguments), report))
        if len(checked_node.args) < len(operation.args):
            continue
        report.parameters = operation.parameters(checked_node.args)
        with _recording(report):
            reader.check_trainable_id(checked_node)
        if input_shapes:
            with _recording(report):
                shape = reader.output_shape(checked_node, input_shapes)
                if 4 * math.prod(shape) > GRAPH_ACTIVATIONS_MAX_BYTES:
                    raise LocalError(f"its output of shape {list(shape)} is too large", fix="make the model smaller")
                report.shape = shape
                return


def _input_shapes(node: JsonGraphNode, reports: dict[str, GraphNodeReport]) -> tuple[Shape, ...]:
    """Return the shapes of a node's inputs, or none unless all of them are connected and known."""
    try:
        reader.check_input_count(node)
    except LocalError as error:
        count = {0: "no input", 1: "only one input"}.get(len(node.inputs), f"{len(node.inputs)} inputs")
        reports[node.id].problems.append(GraphProblem(f"has {count}", error.fix))
        return ()
    shapes = tuple(shape for source in node.inputs if (shape := reports[source].shape) is not None)
    return shapes if len(shapes) == len(node.inputs) else ()


def _valid_arguments(node: JsonGraphNode, report: GraphNodeReport) -> dict[str, ArgValue]:
    values = {}
    for name, argument in OPS[node.op].args.items():
        if name in node.args or argument.input_axis is None:
            with _recording(report):
                values[name] = reader.check_argument(node, name)
    return values


def _inspect_topology(
    nodes: dict[str, JsonGraphNode], output: str, reports: dict[str, GraphNodeReport]
) -> list[GraphProblem]:
    """Mark the nodes of a cycle and the ends of unused branches. Returns the problems that belong to no node."""
    try:
        TopologicalSorter({name: node.inputs for name, node in nodes.items()}).prepare()
    except CycleError as error:
        for name in error.args[1][1:]:
            reports[name].problems.append(GraphProblem("depends on its own output", "break the cycle"))
    if not output:
        return [GraphProblem("no layer is connected to the output", "connect the last layer")]
    used_ids = {output, *(source for node in nodes.values() for source in node.inputs)}
    for name in nodes.keys() - used_ids:
        reports[name].problems.append(GraphProblem("its output is never used", "connect it or remove it"))
    return []


@contextmanager
def _recording(report: GraphNodeReport) -> Iterator[None]:
    """Add a LocalError to a node's problems."""
    try:
        yield
    except LocalError as error:
        problem = _problem(error, error.problem if isinstance(error, LocatedError) else "")
        if problem not in report.problems:
            report.problems.append(problem)


def _problem(error: LocalError, message: str = "") -> GraphProblem:
    argument = re.search(r"\.(?:args|input)\.(\w+)$", error.field)
    return GraphProblem(message or error.message, error.fix, argument[1] if argument else "")
