"""The peak memory of a graph's intermediate results, from the shapes that the graph declares. No torch.

A result is freed after its last use, unless autograd saves it for the backward pass. Scratch memory inside an operation
is counted only for attention, where it can exceed everything else.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterator

from .check import form_bytes
from .document import Document, Form, Graph, Node
from .operations import operations, references

_CASTS = ("to", "type_as")  # views when the dtype stays, copies otherwise
_SAVE_NOTHING = frozenset(
    ("add", "sub", "rsub", "neg", "sum", "mean", "cat", "concat", "stack", "clone", "_to_copy", "pad", "repeat", "flip",
     "constant_pad_nd", "roll", "where", "masked_fill", "embedding", "index_select", "add_", "sub_", "copy_")
)  # fmt: skip
_SAVE_RESULT = frozenset(("relu", "relu_", "sigmoid", "tanh", "exp", "sqrt", "rsqrt", "softmax", "log_softmax"))
_ATTENTION_MATRICES = 3  # probabilities, dropout mask and their product, where attention cannot be fused


def peak_bytes(document: Document, graph: Graph) -> int:
    """Of a pass without gradients."""
    return _Lifetimes(document, graph).peak(set())


def training_peak_bytes(document: Document, graph: Graph) -> int:
    """Of a forward and a backward pass, without the gradients of the weights."""
    lifetimes = _Lifetimes(document, graph)
    differentiable = {slot for slot, held in enumerate(document.tensors) if held.kind == "trained"}
    saved, attention, largest = set[int](), 0, 0
    for slot, node in enumerate(graph.nodes, lifetimes.first):
        inputs = _inputs(node)
        floats = any(form.dtype.startswith(("float", "bfloat", "complex")) for form in _forms(node))
        if node.grad is False or node.operation == "detach.default" or not floats or differentiable.isdisjoint(inputs):
            continue
        differentiable.add(slot)
        saved.update(lifetimes.owners[one] for one in _saved(node, slot, differentiable))
        attention += _attention_bytes(node, lifetimes.forms)
        largest = max(largest, lifetimes.sizes.get(slot, 0))
    # the backward pass of an operation holds the gradients of its result and of its input
    return lifetimes.peak(saved) + attention + 2 * largest


class _Lifetimes:
    """Which values of a graph own memory, and after which operation each is freed."""

    def __init__(self, document: Document, graph: Graph) -> None:
        self.first = len(document.tensors) + len(graph.inputs)
        self.forms: list[Form | None] = [Form(one.dtype, one.shape) for one in document.tensors]
        self.forms += [Form(one.dtype, one.shape) for one in graph.inputs]
        self.owners = list(range(self.first))  # for each value, the one whose memory it uses
        self.sizes: dict[int, int] = {}
        self._last_use: dict[int, int] = {}
        for slot, node in enumerate(graph.nodes, self.first):
            inputs = _inputs(node)
            shares = bool(inputs) and self._shares_memory(node, inputs[0])
            self.forms.append(node.result)
            self.owners.append(self.owners[inputs[0]] if shares else slot)
            if not shares:
                self.sizes[slot] = sum(map(form_bytes, _forms(node)))
            self._last_use |= dict.fromkeys((self.owners[one] for one in (slot, *inputs)), slot)
        self._outputs = {self.owners[slot] for slot in graph.outputs.values()}

    def _shares_memory(self, node: Node, source: int) -> bool:
        if _name(node) in _CASTS:
            return node.result == self.forms[source]
        return operations()[node.operation].family in ("view", "write") or _drops_nothing(node)

    def peak(self, saved: set[int]) -> int:
        """The most bytes that are alive at once, if `saved` stay until the end."""
        freed, alive, peak = Counter[int](), 0, 0
        for slot in range(self.first, len(self.owners)):
            size = self.sizes.get(slot, 0)
            if size and slot not in saved and slot not in self._outputs:
                freed[self._last_use[slot]] += size
            alive += size
            peak = max(peak, alive)
            alive -= freed[slot]
        return peak


def _saved(node: Node, slot: int, differentiable: set[int]) -> list[int]:
    """The values that autograd keeps for one operation. Where unsure, its inputs."""
    name, family, inputs = _name(node), operations()[node.operation].family, _inputs(node)
    if family == "view" or name in _SAVE_NOTHING or _drops_nothing(node):
        return []
    if name in _SAVE_RESULT:
        return [slot]
    if family in ("matmul", "einsum") or name == "mul":  # a factor is needed for the gradients of the others
        return [one for at, one in enumerate(inputs) if not differentiable.isdisjoint(inputs[:at] + inputs[at + 1 :])]
    return [*inputs, slot] if family in ("attention", "recurrent") else inputs


def _attention_bytes(node: Node, forms: list[Form | None]) -> int:
    """What attention with dropout saves beside its operands."""
    if operations()[node.operation].family != "attention" or len(node.args) < 5 or not node.args[4]:
        return 0
    shapes = [form.shape for slot in references(node.args[:2]) if (form := forms[slot]) and len(form.shape) > 1]
    return _ATTENTION_MATRICES * 4 * math.prod(shapes[0][:-1]) * shapes[1][-2] if len(shapes) == 2 else 0


def _drops_nothing(node: Node) -> bool:
    return node.operation == "dropout.default" and not all(node.args[1:])


def _inputs(node: Node) -> list[int]:
    return references([node.args, *node.named.values()])


def _forms(node: Node) -> Iterator[Form]:
    return (form for form in (node.result, *(node.results or ())) if form is not None)


def _name(node: Node) -> str:
    return node.operation.partition(".")[0]
