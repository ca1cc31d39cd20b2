"""Which whole numbers a program's inputs may hold: classes that its loss knows, rows that its embeddings have.

A label that does not exist is found here, before anything is paid, and not by the step that meets it: on a graphics
card that step would end the process. Followed are inputs that reach such an operation as they are, or as a view: also
single columns of a table, each of which may have a range of its own.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass, replace

from .document import Graph, GraphNode, ProgramDocument, TensorSpec
from .fused import LINEAR_CROSS_ENTROPY
from .operations import operations, references

_AS_IT_IS = frozenset({"clone.default", "pad.default", "contiguous.default", "to.dtype", "lift_fresh_copy.default"})
_IGNORED = -100  # the label that cross entropy leaves out unless told otherwise
Picked = tuple[int | slice, ...]  # of an example's numbers, as an array is indexed


@dataclass(frozen=True, slots=True)
class Range:
    """From 0 to `limit`, without it, and `ignored` where something is left out."""

    limit: int
    ignored: int | None
    what: str  # for people: what the numbers are
    picked: Picked = ()  # of which numbers it is


@dataclass(frozen=True, slots=True)
class _Origin:
    """What a value shows of an input. `sides` are those of the input that its own are; None once they are others."""

    name: str
    picked: Picked
    sides: tuple[int, ...] | None


def input_ranges(document: ProgramDocument, graph: Graph) -> Mapping[str, tuple[Range, ...]]:
    """The ranges of each input that has some; of the same numbers the narrowest."""
    forms: list[TensorSpec | None] = [TensorSpec(one.dtype, one.shape) for one in document.tensors]
    forms += [TensorSpec(one.dtype, one.shape) for one in graph.inputs]
    origins = {
        len(document.tensors) + place: _Origin(one.name, (slice(None),) * len(one.shape[1:]), (*range(len(one.shape)),))
        for place, one in enumerate(graph.inputs)
    }
    found: dict[tuple[str, str], Range] = {}
    for node in graph.nodes:
        slots = references(node.args)
        for slot, limit in _limits(node, forms):
            if (origin := origins.get(slot)) is not None:
                key = origin.name, str(origin.picked)
                if key not in found or limit.limit < found[key].limit:
                    found[key] = replace(limit, picked=origin.picked)
        if slots and slots[0] in origins and _passes(node):
            shown = _shown(node, origins[slots[0]], forms[slots[0]])
            if shown is not None:
                origins[len(forms)] = shown
        forms.append(node.result)
    return {name: tuple(one for (of, _), one in found.items() if of == name) for name, _ in found}


def _passes(node: GraphNode) -> bool:
    """Whether it gives numbers of its first operand, in whatever shape."""
    return node.operation in _AS_IT_IS or operations()[node.operation].family == "view"


def _shown(node: GraphNode, origin: _Origin, before: TensorSpec | None) -> _Origin | None:
    """What of an input can be seen behind a view; None when that is not known."""
    after = node.result
    if before is None or after is None:
        return None
    if before.shape == after.shape:
        return origin
    if math.prod(after.shape) >= math.prod(before.shape):
        return replace(origin, sides=None)
    if origin.sides is None or node.operation not in ("select.int", "slice.Tensor"):
        return None
    single = node.operation == "select.int"
    chosen = node.args[1:]
    dim = chosen[0] % len(before.shape) if chosen else 0
    side = origin.sides[dim]
    if side == 0 or origin.picked[side - 1] != slice(None):
        return None
    picked = chosen[1] if single else slice(*(*chosen[1:], None, None, None)[:3])
    kept = tuple(one for place, one in enumerate(origin.sides) if not single or place != dim)
    return replace(origin, picked=(*origin.picked[: side - 1], picked, *origin.picked[side:]), sides=kept)


def _limits(node: GraphNode, forms: list[TensorSpec | None]) -> list[tuple[int, Range]]:
    if node.operation == LINEAR_CROSS_ENTROPY:
        weight = forms[node.args[1][0]["v"]]
        return [] if weight is None else [(node.args[2]["v"], Range(weight.shape[0], _IGNORED, "classes"))]
    operands = references(node.args[:2])
    if len(operands) < 2:
        return []  # a number in the place of a tensor, which torch refuses
    match node.operation:
        case "cross_entropy_loss.default" | "nll_loss_nd.default":
            logits, labels = operands
            form = forms[logits]
            numbers = forms[labels]
            ignored = node.args[4] if len(node.args) > 4 else _IGNORED
            classes = form.shape[1 if len(form.shape) > 1 else 0] if form is not None and form.shape else 0
            numbered = numbers is not None and numbers.dtype.startswith("int")
            return [(labels, Range(classes, ignored, "classes"))] if numbered else []
        case "embedding.default":
            table, index = operands
            rows = forms[table]
            return [(index, Range(rows.shape[0], None, "rows of an embedding"))] if rows is not None else []
        case _:
            return []
