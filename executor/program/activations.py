"""When each intermediate result of a graph is alive, and what autograd saves of them, from declared shapes.

The rules follow what PyTorch's operators allocate. Where they are unsure they count too much.
"""

from __future__ import annotations

import math
from collections.abc import Collection
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from ..limits import NF4_PIECE
from .check import form_bytes
from .dataflow import CASTS, Dataflow, deferred_casts, family_of, is_product, mutable_values, operands, result_forms
from .document import Graph, GraphNode, ProgramDocument, TensorSpec
from .edges import EDGES, POOL, TOP_K
from .fused import (
    DROPOUT_MAX,
    FUSED,
    LINEAR_CROSS_ENTROPY,
    SCORES_MAX,
    converted_by_operator,
    is_regular_attention,
    unfused_attention_bytes,
)
from .operations import SIZES, references

Bytes = NDArray[np.int64]

_SAVE_NOTHING = frozenset(
    ("add", "sub", "rsub", "neg", "sum", "mean", "cat", "concat", "stack", "clone", "_to_copy", "pad", "repeat", "flip",
     "constant_pad_nd", "roll", "add_", "sub_", "copy_", "cumsum", "tril", "triu", "repeat_interleave")
)  # fmt: skip
_SAVE_INDICES = frozenset(("where", "masked_fill", "masked_fill_", "embedding", "index_select", "index"))
_SAVE_RESULT = frozenset(("relu", "relu_", "sigmoid", "tanh", "exp", "sqrt", "rsqrt", "softmax", "log_softmax"))
_COPY_IF_STRIDED = frozenset(("contiguous", "flatten", "ravel", "reshape", "reshape_as", "view", "view_as"))
_KEEP_LAYOUT = _COPY_IF_STRIDED | {"alias", "detach", "getitem", "squeeze", "to", "type_as", "unflatten", "unsqueeze"}
_SAVED_BESIDE = {"dropout": 1, "dropout_": 1, "rms_norm": 1, "max_pool1d": 2, "max_pool2d": 2, "max_pool3d": 2,
                 "gru": 8, "lstm": 20, "rnn_relu": 3, "rnn_tanh": 3, "gru_cell": 8, "lstm_cell": 6}  # fmt: skip
"""Masks, indices and gates that an operator saves without returning them, in units of its result in float32."""
_TEMPORARIES = {"pow": 2, "div": 2, "rms_norm": 3, "cosine_similarity": 3}
"""Temporaries of a backward pass, in units of the largest operand, where that is more than one."""
_EDGE_TEMPORARIES = 4  # with which a juror finds and moves the numbers near an edge, in units of the operand
_ATTENTION_MATRICES = 3  # probabilities, dropout mask and their product, where attention cannot be fused
_EMPTY = TensorSpec("bool", (0,))
_LAYERS_COUNTED = 64  # of a stacked recurrent operator, whose argument may be any number
_DEQUANTIZING_BYTES = 10  # for each number of a piece: its index, its level, and their product


class _Value(NamedTuple):
    """A piece of memory. Its places are those of nodes."""

    size: int
    born: int
    last_use: int
    saved_at: int  # the first node that saves it; beyond the last node if none does
    has_gradient: bool


class Activations:
    """The memory of one graph beside its tensors, in bytes for each node.

    `stored` names the frozen tensors that are converted for each use. With `perturbed`, every operator also gets
    copies of its operands, as in a juror's runs.
    """

    def __init__(
        self,
        document: ProgramDocument,
        graph: Graph,
        stored: Collection[str] = (),
        *,
        training: bool,
        perturbed: bool = False,
    ) -> None:
        self.length = len(graph.nodes)
        walk = _ActivationWalk(document, graph, stored, training=training, perturbed=perturbed)
        table = np.array(walk.values(), np.int64).reshape(-1, len(_Value._fields))
        self.sizes, self.born, self.last_use, saved_at, has_gradient = table.T
        self.saved = self._sum(self.sizes, saved_at, np.full_like(saved_at, self.length))
        """What autograd has saved up to and including each node."""
        self.unsaved = self._sum(self.sizes, self.born, np.minimum(self.last_use + 1, saved_at))
        """What else is alive while the node runs."""
        self.gradients = self._sum(self.sizes * has_gradient, self.born, self.last_use + 1)
        self.crossing = self._sum(self.sizes, self.born + 1, self.last_use + 1)
        """What is alive just before the node."""
        self.gradients_crossing = self._sum(self.sizes * has_gradient, self.born + 1, self.last_use + 1)
        self.scratch, self.temporaries = (np.array(one, np.int64) for one in (walk.scratch, walk.temporaries))
        """What an operator takes while it runs, in either pass; and what more it takes in the backward pass."""
        self.can_cut = self._sum(np.ones(len(walk.uncut), np.int64), *np.array(walk.uncut, int).reshape(-1, 2).T) == 0
        """Whether a segment may begin with the node."""

    def _sum(self, sizes: Bytes, starts: Bytes, stops: Bytes) -> Bytes:
        changes = np.zeros(self.length + 1, np.int64)
        starts, stops = np.minimum(starts, self.length), np.clip(stops, starts, None).clip(max=self.length)
        np.add.at(changes, starts, sizes)
        np.subtract.at(changes, stops, sizes)
        return changes.cumsum()[:-1]


class _ActivationWalk:
    """Along the nodes of a graph."""

    def __init__(
        self, document: ProgramDocument, graph: Graph, stored: Collection[str], *, training: bool, perturbed: bool
    ) -> None:
        self._flow = flow = Dataflow(document.tensors, graph)
        self._end = len(graph.nodes)
        self._perturbed = perturbed
        self._casts = deferred_casts(document.tensors, graph, flow)
        self._converting: dict[int, int] = {}
        """For each value that is converted at its use, the bytes that this takes."""
        quantized = set(document.nf4 or ())
        self._dequantized = {slot for slot, held in enumerate(document.tensors) if held.name in quantized}
        for slot, held in enumerate(document.tensors):
            if held.name in stored:
                piece = min(NF4_PIECE, math.prod(held.shape)) if held.name in quantized else 0
                self._converting[slot] = form_bytes(held) + _DEQUANTIZING_BYTES * piece
        trained = {slot for slot, held in enumerate(document.tensors) if held.kind == "trained"}
        self._differentiable = trained if training else set()
        self._owners = list(range(flow.first))
        self._strided = set[int]()
        self._sizes = dict[int, int]()
        self._last_use = dict[int, int]()
        self._saved_at = dict[int, int]()
        self._unnamed: list[_Value] = []
        self.scratch = list[int]()
        self.temporaries = list[int]()
        for place, node in enumerate(graph.nodes):
            self._add(place, node)
        self._last_use |= {self._owners[slot]: self._end for slot in graph.outputs.values()}
        self.uncut = _uncut_ranges(document, graph, flow)

    def values(self) -> list[_Value]:
        first = self._flow.first
        return self._unnamed + [
            _Value(size, at - first, self._last_use[at], self._saved_at.get(at, self._end), at in self._differentiable)
            for at, size in self._sizes.items()
        ]

    def _add(self, place: int, node: GraphNode) -> None:
        slot = self._flow.first + place
        read = operands(node)
        name = _name(node)
        made = sum(map(form_bytes, result_forms(node)))
        if slot in self._casts:
            self._converting[slot] = made + self._converting.get(read[0], 0)
            made = 0
            self._dequantized |= {slot} if read[0] in self._dequantized else set()
        if made and family_of(node) == "view" and read and read[0] in self._converting:
            self._owners.append(slot)
            self._sizes[slot] = self._converting[read[0]]  # a view keeps the whole converted copy alive
        elif read and self._shares_memory(node, read[0]):
            self._owners.append(self._owners[read[0]])
            if read[0] in self._strided or (family_of(node) == "view" and name not in _KEEP_LAYOUT):
                self._strided.add(slot)
        else:
            self._owners.append(slot)
            self._sizes[slot] = made
        self._last_use |= dict.fromkeys((self._owners[one] for one in (slot, *read)), place)
        self.scratch.append(0 if slot in self._casts else self._scratch(node, read, made))
        self.temporaries.append(0)
        floats = any(map(_is_float, result_forms(node)))
        if node.grad is not False and name != "detach" and floats and not self._differentiable.isdisjoint(read):
            self._add_backward(place, node, read, made)

    def _form(self, slot: int) -> TensorSpec:
        """An empty one for a value that is several tensors: only `getitem` reads those."""
        return self._flow.forms[slot] or _EMPTY

    def _shares_memory(self, node: GraphNode, source: int) -> bool:
        if node.operation in CASTS:
            return node.operation != "_to_copy.default" and node.result == self._flow.forms[source]
        if _name(node) in _COPY_IF_STRIDED and source in self._strided:
            return False
        return family_of(node) in ("view", "write") or _drops_nothing(node)

    def _scratch(self, node: GraphNode, read: list[int], made: int) -> int:
        family = family_of(node)
        name = _name(node)
        forms = list(map(self._form, read))
        if family == "view":
            return 0
        if name == "embedding" and self._dequantized.isdisjoint(read):  # neither converts nor perturbs the table
            return 0 if self._converting.keys().isdisjoint(read) else made
        as_stored = set(converted_by_operator(node)) - self._dequantized
        scratch = sum(self._converting.get(one, 0) for one in read if one not in as_stored)
        given = sum(form_bytes(form) for one in read if one not in as_stored and _is_float(form := self._form(one)))
        if self._perturbed and family != "write":
            scratch += (given + made) * (2 if family == "convolution" else 1)
        if self._perturbed and (node.operation in EDGES or node.operation in (POOL, TOP_K)):
            scratch += _EDGE_TEMPORARIES * given
        if is_product(node) and family != "attention" and "bfloat16" in (form.dtype for form in forms):
            scratch += 2 * given + 3 * made  # a CPU may multiply float32 copies
        if node.operation in FUSED:
            scratch += FUSED[node.operation](node, self._flow.forms).scratch_bytes(perturbed=self._perturbed)
        elif family in ("convolution", "recurrent"):  # cuDNN's workspace, for operands in another layout
            scratch += given + made
        elif family in ("loss", "norm", "random", "einsum", "image", "index"):  # made of several kernels
            scratch += max([made, *map(form_bytes, forms[:1])])
        elif family == "attention":
            scratch += _attention_bytes(node, forms, self._perturbed)[1]
        return scratch

    def _add_backward(self, place: int, node: GraphNode, read: list[int], made: int) -> None:
        slot = self._flow.first + place
        name = _name(node)
        self._differentiable.add(slot)
        beside = _SAVED_BESIDE.get(name, 0) * 4 * sum(math.prod(form.shape) for form in result_forms(node))
        if node.operation.endswith(".input") and family_of(node) == "recurrent":
            beside *= min(max(1, node.args[4]), _LAYERS_COUNTED)
        if name == "rms_norm" and self._differentiable.isdisjoint(read[1:]):
            beside = max(0, beside - made)  # without a trained weight it saves only its input, in float32 on a CPU
        beside *= not _drops_nothing(node)
        for one in self._saved_by(node, slot, read):
            self._saved_at.setdefault(self._owners[one], place)
            if one in self._strided and family_of(node) in ("matmul", "einsum") and len(self._form(one).shape) > 2:
                beside += form_bytes(self._form(one))  # the product works on a contiguous copy
        if node.operation in FUSED:
            beside += FUSED[node.operation](node, self._flow.forms).saved_bytes(self._differentiable.__contains__)
        elif family_of(node) == "attention":
            beside += _attention_bytes(node, list(map(self._form, read)), self._perturbed)[0]
        if beside:
            self._unnamed.append(_Value(beside, place, place, place, False))
        inputs = [form_bytes(self._form(one)) for one in read if one in self._differentiable]
        self.temporaries[-1] = _TEMPORARIES.get(name, 1) * max([made, *inputs])

    def _saved_by(self, node: GraphNode, slot: int, read: list[int]) -> list[int]:
        name = _name(node)
        family = family_of(node)
        if family == "view" or name in _SAVE_NOTHING or name == "dropout" or node.operation == LINEAR_CROSS_ENTROPY:
            return []
        if name in _SAVE_INDICES:
            return [one for one in read if not _is_float(self._form(one))]
        if name in _SAVE_RESULT:
            return [slot]
        if name == "addmm":  # the summand is no factor
            read = read[1:]
        if family in ("matmul", "einsum") or name == "mul":  # a factor is needed for the gradients of the others
            return [one for at, one in enumerate(read) if self._differentiable & {*read[:at], *read[at + 1 :]}]
        return [*read, slot] if family in ("attention", "recurrent") else read


def _attention_bytes(node: GraphNode, forms: list[TensorSpec], perturbed: bool) -> tuple[int, int]:
    """What `scaled_dot_product_attention` saves beside its operands and result, and its scratch memory."""
    if len(forms) < 3 or min(len(form.shape) for form in forms[:2]) < 2:
        return 0, 0
    query, key = forms[:2]
    scores = math.prod(query.shape[:-1]) * key.shape[-2]
    if len(node.args) > 4 and node.args[4]:
        causal = bool(node.args[5:] and node.args[5])
        grouped = bool(node.named.get("enable_gqa"))
        regular = is_regular_attention([form.shape for form in forms], causal=causal, grouped=grouped)
        if regular and scores > SCORES_MAX and type(node.args[4]) is float and 0 < node.args[4] <= DROPOUT_MAX:
            operands = 4 * 4 * sum(math.prod(form.shape) for form in forms)
            return 0, operands + unfused_attention_bytes(scores, perturbed, drops=True)
        return _ATTENTION_MATRICES * 4 * scores, 2 * 4 * scores
    mask = SIZES[query.dtype] * math.prod(forms[3].shape) if len(forms) > 3 else 0
    repeated = 2 * form_bytes(query) if node.named.get("enable_gqa") else 0
    return mask + repeated, 4 * 4 * math.prod(query.shape) + unfused_attention_bytes(scores, perturbed)


def _uncut_ranges(document: ProgramDocument, graph: Graph, flow: Dataflow) -> list[tuple[int, int]]:
    """Places before which no segment may begin: its inputs must be single tensors that keep their numbers. Buffers
    and batch columns themselves are copied, but a view of one would no longer follow its copy."""
    groups = list(range(len(flow.forms)))  # of values that may share memory

    def group_of(slot: int) -> int:
        while groups[slot] != slot:
            groups[slot] = slot = groups[groups[slot]]
        return slot

    mutable = mutable_values(document.tensors, graph, flow)
    last_use = dict[int, int]()
    writes = [(slot, len(graph.nodes)) for slot in mutable]
    for place, node in enumerate(graph.nodes):
        last_use |= dict.fromkeys(operands(node), place)
        for source in _may_alias(node):
            groups[group_of(flow.first + place)] = group_of(source)
        if family_of(node) == "write" or _name(node).endswith("_"):
            writes.append((flow.first + place, place))
    last_write: dict[int, int] = {}
    for slot, place in writes:
        last_write[group_of(slot)] = max(place, last_write.get(group_of(slot), 0))
    # the fused loss computes its gradient in its forward pass, which is too dear to repeat
    losses = [place for place, node in enumerate(graph.nodes) if node.operation == LINEAR_CROSS_ENTROPY]
    return [(place + 1, len(graph.nodes)) for place in losses[-1:]] + [
        (slot - flow.first + 1, 1 + (end if flow.forms[slot] is None else min(end, last_write.get(group_of(slot), -1))))
        for slot, end in last_use.items()
        if slot >= flow.first and slot not in mutable
    ]


def _may_alias(node: GraphNode) -> list[int]:
    """The operands that a node's result may share memory with."""
    name = _name(node)
    if node.operation == "div.out":
        return references(list(node.named.values()))
    if name in ("broadcast_tensors", "meshgrid"):
        return operands(node)
    returns_operand = "dropout" in name or name.startswith("atleast_") or (name == "einsum" and len(operands(node)) < 2)
    return operands(node)[:1] if returns_operand or name.endswith("_") or family_of(node) in ("view", "write") else []


def _is_float(form: TensorSpec) -> bool:
    return form.dtype.startswith(("float", "bfloat", "complex"))


def _drops_nothing(node: GraphNode) -> bool:
    return node.operation == "dropout.default" and not all(node.args[1:])


def _name(node: GraphNode) -> str:
    return node.operation.partition(".")[0]
