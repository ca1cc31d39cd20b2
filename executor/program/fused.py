"""The fused operators, which are ours and not ATen's: which calls are valid, and what they cost. No torch.

A new one needs a row in `operations.tsv`, an entry in FUSED, an entry in `operators.py`, and valid calls in
`tests/fuzz/operation_calls.tsv`.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Protocol

from ..limits import LIST_MAX
from .document import GraphNode, TensorSpec
from .operations import SIZES, is_integer, references

LINEAR_CROSS_ENTROPY = "cyxnode::linear_cross_entropy.default"
PACKED_ATTENTION = "cyxnode::packed_attention.default"
EXPERT_LINEAR = "cyxnode::expert_linear.default"
GATED_DELTA_RULE = "cyxnode::gated_delta_rule.default"
IGNORED = -100  # the target of a token that has no loss
SCORES_MAX = 1 << 23  # attention scores that exist at once where no kernel fuses them
QUERIES_MAX = 1_024  # of one block of attention
DROPOUT_MAX = 1 - 2**-16  # masks are made of 16-bit numbers
DELTA_CHUNK = 64  # tokens whose updates of the state the gated delta rule solves together; a power of 2
_LOGITS_MAX = 1 << 25  # that exist at once
_CHUNK_TOKENS_MAX = 512
_SLICE_WEIGHTS_MAX = 1 << 23  # that are converted at once
_TERMS_MAX = 4  # products that add up to the logits: the head, its bias, an adapter
_CALL_FLOP = 4_000_000  # what one round of a loop in Python is charged, however small its tensors are
_COMPUTED = ("float32", "bfloat16")
_STORED = ("float32", "bfloat16", "float16")
_SM_MAX = 192  # streaming multiprocessors of a GPU, by which FlashAttention's backward pass splits its work


class FusedCall(Protocol):
    """One valid call of a fused operator."""

    @property
    def product_type(self) -> str:
        """The type in which it multiplies matrices."""

    @property
    def operations(self) -> int:
        """Multiplications and additions of its forward pass, at most."""

    def saved_bytes(self, trained: Callable[[int], bool]) -> int:
        """What it keeps for the backward pass beside its operands and its result. `trained` says whether the value of
        that number needs a gradient."""

    def scratch_bytes(self, *, perturbed: bool = False) -> int:
        """The most that it holds for a moment, in either pass and on any device. `perturbed`: under a juror's noise."""


def loss_chunks(classes: int, width: int) -> tuple[int, int]:
    """How many tokens have their logits at once, and how many rows of a weight of this `width` are read at once."""
    return max(1, min(_CHUNK_TOKENS_MAX, _LOGITS_MAX // classes)), max(1, _SLICE_WEIGHTS_MAX // width)


@dataclass(frozen=True, slots=True)
class LinearCrossEntropy:
    """A call of `linear_cross_entropy.py`. It saves gradients, and its operands only for a loss per token with a
    trained weight."""

    product_type: str
    tokens: int
    classes: int
    width: int  # of all terms together
    capped: bool
    differentiable: Mapping[int, TensorSpec]  # the inputs and the weights, by their numbers
    weights_in_backward: tuple[int, ...]  # those whose gradient, if they need one, only the backward pass computes

    @classmethod
    def of(cls, node: GraphNode, forms: Sequence[Any]) -> LinearCrossEntropy:
        """Raises ValueError."""
        inputs, weights = ([_form(one, forms, 2) for one in listed] for listed in node.args[:2])
        target = _form(node.args[2], forms, 1)
        _require(0 < len(inputs) == len(weights) <= _TERMS_MAX, f"1 to {_TERMS_MAX} inputs, each with a weight")
        _require(target.dtype == "int64", "targets of int64")
        (tokens,) = target.shape
        classes = weights[0].shape[0]
        dtype = inputs[0].dtype
        for x, weight in zip(inputs, weights, strict=True):
            _require(x.dtype == dtype in _COMPUTED and weight.dtype in _STORED, "inputs all in float32 or all in bf16")
            matches = x.shape[0] == tokens and weight.shape == (classes, x.shape[1])
            _require(matches, "inputs [tokens, width] and weights [classes, width]")
        _require_positive(node, "scale", "softcap")
        slots = [one["v"] for listed in node.args[:2] for one in listed]
        width = sum(x.shape[1] for x in inputs)
        capped = node.named.get("softcap") is not None
        late = tuple(slots[len(inputs) :]) if node.named.get("per_token") else ()
        return cls(dtype, tokens, classes, width, capped, {slot: forms[slot] for slot in slots}, late)

    @property
    def operations(self) -> int:
        tokens, rows = loss_chunks(self.classes, self.width)
        rounds = -(-self.tokens // tokens) * -(-self.classes // rows)
        return self.tokens * self.classes * (2 * self.width + 8) + (rounds - 1) * _CALL_FLOP

    def saved_bytes(self, trained: Callable[[int], bool]) -> int:
        gradients = sum(4 * math.prod(form.shape) for slot, form in self.differentiable.items() if trained(slot))
        operands = sum(SIZES[form.dtype] * math.prod(form.shape) for form in self.differentiable.values())
        return gradients + operands * any(map(trained, self.weights_in_backward))

    def scratch_bytes(self, *, perturbed: bool = False) -> int:
        tokens, rows = loss_chunks(self.classes, self.width)
        tokens = min(tokens, self.tokens)
        rows = min(rows, self.classes)
        logits = 4 * tokens * self.classes
        piece = 4 * (rows * self.width + tokens * (rows + self.width))
        # the matrices of a chunk and the pieces of a weight are not at their most together
        matrices, pieces = (3, 4) if perturbed else (2.25, 2)
        return math.ceil(self.capped * logits + max(matrices * logits + piece / 2, logits + pieces * piece))


@dataclass(frozen=True, slots=True)
class PackedAttention:
    """A call of `packed_attention.py`. It saves its operands and its result."""

    product_type: str
    rows: int
    heads: int
    tokens: int  # of a row
    width: int  # of a head: the larger of key and value
    sequences: int  # of a row, at most
    window: int
    drops: bool

    @classmethod
    def of(cls, node: GraphNode, forms: Sequence[Any]) -> PackedAttention:
        """Raises ValueError."""
        query, key, value = (_form(one, forms, 4) for one in node.args[:3])
        rows, heads, tokens, width = query.shape
        _require(query.dtype == key.dtype == value.dtype in _COMPUTED, "operands all in float32 or all in bf16")
        matches = key.shape == (rows, key.shape[1], tokens, width) and value.shape[:3] == key.shape[:3]
        _require(matches and heads % key.shape[1] == 0, "query, key and value of [rows, heads, tokens, width]")
        _require(
            _form(node.args[3], forms, 2) == TensorSpec("int64", (rows, tokens)), "positions of int64 [rows, tokens]"
        )
        sequences = node.named.get("sequences")
        window = node.named.get("window")
        counted = is_integer(sequences, 1) and rows * node.named["sequences"] <= LIST_MAX
        _require(counted, f"from 1 to {LIST_MAX} sequences in all rows together")
        _require(window is None or is_integer(window, 1), "a window of at least 1")
        _require_positive(node, "scale", "softcap")
        dropout = node.named.get("dropout", 0)
        _require(type(dropout) in (int, float) and 0 <= dropout <= DROPOUT_MAX, "a dropout from 0 to below 1")
        width = max(width, value.shape[3])
        window = min(window or tokens, tokens)
        return cls(query.dtype, rows, heads, tokens, width, node.named["sequences"], window, dropout > 0)

    @property
    def operations(self) -> int:
        # a window saves nothing in a block of queries that is longer than it
        scores = self.rows * self.heads * self.tokens * min(self.tokens, self.window + QUERIES_MAX)
        return 4 * scores * self.width + self.rows * self.sequences * _CALL_FLOP // 16

    @property
    def _elements(self) -> int:
        return self.rows * self.heads * self.tokens * self.width

    def saved_bytes(self, trained: Callable[[int], bool]) -> int:
        """A copy of the query (FlashAttention) or of the result (CPU), and the logarithm of each softmax's sum."""
        return SIZES[self.product_type] * self._elements + 4 * self.rows * self.heads * self.tokens

    def scratch_bytes(self, *, perturbed: bool = False) -> int:
        sequences = self.rows * self.sequences
        splits = -(-_SM_MAX // (sequences * self.heads))
        padded = self.rows * self.tokens + 128 * sequences
        flash = 4 * splits * padded * self.heads * self.width + 12 * self._elements
        scores = self.rows * self.heads * self.tokens**2
        blocks = 16 * self._elements + unfused_attention_bytes(scores, perturbed, drops=self.drops)
        return max(blocks, flash if self.product_type == "bfloat16" else 0)


def unfused_attention_bytes(scores: int, perturbed: bool, *, drops: bool = False) -> int:
    """The scratch memory of `blockwise_attention.py` for matrices of so many scores in all."""
    return (8 if perturbed or drops else 5) * 4 * min(scores, SCORES_MAX)


def is_regular_attention(shapes: Sequence[Sequence[int]], *, causal: bool, grouped: bool) -> bool:
    """By the shapes of query, key, value and perhaps a mask: whether only the mask is broadcast. All other calls of
    `scaled_dot_product_attention`, the invalid ones too, are not cut into blocks."""
    query, key, value, *masks = shapes
    if not all(len(one) == 4 and all(one) for one in (query, key, value)):
        return False
    heads_match = query[1] % key[1] == 0 if grouped else query[1] == key[1]
    if not heads_match or query[0] != key[0] or key[:3] != value[:3]:
        return False
    if not masks:
        return True
    sides = zip(reversed(masks[0]), reversed((*query[:3], key[2])), strict=False)
    return not causal and 2 <= len(masks[0]) <= 4 and all(side in (1, whole) for side, whole in sides)


@dataclass(frozen=True, slots=True)
class ExpertLinear:
    """A call of `expert_linear.py`. It saves its weight, and its input only if the weight is trained."""

    product_type: str
    rows: int
    experts: int
    outputs: int
    inputs: int

    @classmethod
    def of(cls, node: GraphNode, forms: Sequence[Any]) -> ExpertLinear:
        """Raises ValueError."""
        x, weight, chosen = (_form(one, forms, dims) for one, dims in zip(node.args, (2, 3, 1), strict=True))
        _require(x.dtype in _COMPUTED and weight.dtype in _STORED, "an input in float32 or bf16, and a float weight")
        _require(weight.shape[2] == x.shape[1], "an input [rows, width] and a weight [experts, outputs, width]")
        _require(chosen == TensorSpec("int64", x.shape[:1]), "an int64 expert for each row")
        _require(weight.shape[0] <= LIST_MAX, f"at most {LIST_MAX} experts")
        return cls(x.dtype, x.shape[0], *weight.shape)

    @property
    def operations(self) -> int:
        return 2 * self.rows * self.outputs * self.inputs + min(self.rows, self.experts) * _CALL_FLOP // 16

    def saved_bytes(self, trained: Callable[[int], bool]) -> int:
        """The order of the rows."""
        return 8 * self.rows

    def scratch_bytes(self, *, perturbed: bool = False) -> int:
        """Sorted rows and results, and the product of one expert, which may have all rows."""
        rows = 4 * self.rows * (self.inputs + self.outputs)
        weight = 4 * self.inputs * self.outputs
        return (4 if perturbed else 2) * (rows + weight) + 48 * self.rows


@dataclass(frozen=True, slots=True)
class GatedDeltaRule:
    """A call of `gated_delta_rule.py`. Autograd saves what the operations within it need."""

    heads: int  # of all rows
    chunks: int
    key_width: int
    value_width: int
    product_type: str = "float32"

    @classmethod
    def of(cls, node: GraphNode, forms: Sequence[Any]) -> GatedDeltaRule:
        """Raises ValueError."""
        *floats, positions = (_form(one, forms, dims) for one, dims in zip(node.args, (4, 4, 4, 3, 3, 2), strict=True))
        query, key, *others = floats
        rows, heads, tokens, width = query.shape
        _require(all(one.dtype == "float32" for one in floats), "operands in float32")
        matches = key == query and all(one.shape[:3] == (rows, heads, tokens) for one in others)
        _require(matches, "query, key and value of [rows, heads, tokens, width], and gates of [rows, heads, tokens]")
        _require(positions == TensorSpec("int64", (rows, tokens)), "positions of int64 [rows, tokens]")
        _require(tokens <= LIST_MAX * DELTA_CHUNK, f"at most {LIST_MAX * DELTA_CHUNK} tokens in a row")
        return cls(rows * heads, -(-tokens // DELTA_CHUNK), width, others[0].shape[3])

    @property
    def operations(self) -> int:
        key = self.key_width
        value = self.value_width
        per_token = DELTA_CHUNK * (6 * key + 4 * value + 26 * DELTA_CHUNK) + 6 * key * value
        return self.chunks * (self.heads * DELTA_CHUNK * per_token + _CALL_FLOP // 4)

    def saved_bytes(self, trained: Callable[[int], bool]) -> int:
        key = self.key_width
        value = self.value_width
        per_chunk = DELTA_CHUNK * (8 * key + 4 * value + 6 * DELTA_CHUNK) + key * value
        return 4 * self.heads * self.chunks * per_chunk

    def scratch_bytes(self, *, perturbed: bool = False) -> int:
        """Without gradients it holds for a moment what it would save, and with them the gradients of that."""
        return (3 if perturbed else 2) * self.saved_bytes(lambda _: True) // 2


FUSED: Mapping[str, Callable[[GraphNode, Sequence[Any]], FusedCall]] = {
    LINEAR_CROSS_ENTROPY: LinearCrossEntropy.of,
    PACKED_ATTENTION: PackedAttention.of,
    EXPERT_LINEAR: ExpertLinear.of,
    GATED_DELTA_RULE: GatedDeltaRule.of,
}
"""Each takes a node whose arguments fit `operations.tsv`, and the form of each value before it. For an invalid call it
raises a ValueError that says what it needs."""


def converted_by_operator(node: GraphNode) -> list[int]:
    """The operands that may keep their stored type, whatever the node computes in: it converts them piece by piece."""
    if node.operation == EXPERT_LINEAR:
        return references(node.args[1:2])
    return [one["v"] for one in node.args[1]] if node.operation == LINEAR_CROSS_ENTROPY else []


def _form(argument: Any, forms: Sequence[Any], dims: int) -> TensorSpec:
    form = forms[argument["v"]] if isinstance(argument, dict) and "v" in argument else None
    if not isinstance(form, TensorSpec) or len(form.shape) != dims or 0 in form.shape:
        raise ValueError(f"a tensor of {dims} dimensions where it has {ascii(argument)[:40]}")
    return form


def _require(condition: bool, what: str) -> None:
    if not condition:
        raise ValueError(what)


def _require_positive(node: GraphNode, *names: str) -> None:
    for name in names:
        value = node.named.get(name)
        _require(value is None or (type(value) in (int, float) and 1e-9 <= value <= 1e9), f"a {name} from 1e-9 to 1e9")
