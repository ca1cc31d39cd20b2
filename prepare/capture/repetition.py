"""Expands the captured graph of a shortened model to that of the whole one, by repeating a block of its layers.

The shortened model has two consecutive blocks that should be the same computation on different weights. That is checked
node by node, and the second block is then copied as often as blocks were left out. The result equals a full capture.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import groupby

from msgspec import UNSET
from msgspec.structs import replace

from ...executor.program.dataflow import operands, renumbered
from ...executor.program.document import Graph, GraphNode, ModelTensor, ProgramDocument

HEAD, FIRST_BLOCK, SECOND_BLOCK, TAIL = range(4)
"""The sections of a shortened model's layers. Head and tail may differ from the blocks in any way."""


class LayersDiffer(Exception):
    """The graph does not repeat as its layers suggested, so the whole model has to be captured."""


@dataclass(frozen=True, slots=True)
class Repetition:
    """Describes which layers were left out of a model: `omitted_blocks` blocks of `block_layers` layers each."""

    prefix: str
    """The start of the layers' tensor names, such as `model.layers.`."""
    block_layers: int
    omitted_blocks: int

    def section_of(self, name: str) -> int | None:
        """Return the section that a tensor of the shortened model belongs to, or None if it belongs to no layer."""
        if not name.startswith(self.prefix):
            return None
        layer = name.removeprefix(self.prefix).partition(".")[0]
        return min(int(layer) // self.block_layers, TAIL)

    def shifted(self, tensor: ModelTensor, blocks: int) -> ModelTensor:
        """Return the corresponding tensor of the layer that is `blocks` blocks deeper."""
        if self.section_of(tensor.name) is None:
            raise LayersDiffer(f"{tensor.name} is first used inside a block")
        layer, _, rest = tensor.name.removeprefix(self.prefix).partition(".")
        return replace(tensor, name=f"{self.prefix}{int(layer) + blocks * self.block_layers}.{rest}")


@dataclass(frozen=True, slots=True)
class _BlockPair:
    """The value numbers of the two blocks in one pass through the layers. DPO makes two such passes."""

    first: range
    second: range


def repeat_layers(document: ProgramDocument, repetition: Repetition) -> ProgramDocument:
    """Expand the shortened model's document into that of the whole model. Raises LayersDiffer."""
    special_names = [*document.aliases, *document.aliases.values(), *(span.name for span in document.still)]
    if any(repetition.section_of(name) is not None for name in special_names):
        raise LayersDiffer("a layer has tied weights, or weights without a gradient")
    sections = [repetition.section_of(tensor.name) for tensor in document.tensors]
    tensor_pairs = _block_pairs(enumerate(sections))

    def expand(graph: Graph) -> Graph:
        return _GraphExpansion(graph, sections, tensor_pairs, repetition.omitted_blocks).expanded()

    evaluation = expand(document.evaluation)
    training = document.training
    return replace(
        document,
        tensors=_expanded_tensors(document.tensors, tensor_pairs, repetition),
        evaluation=evaluation,
        training=evaluation if training == document.evaluation else training and expand(training),
        other_shapes=tuple(map(expand, document.other_shapes or ())) or UNSET,
    )


def _block_pairs(sections: Iterable[tuple[int, int | None]]) -> list[_BlockPair]:
    """Find the blocks, given the section of each value number. A block begins where its weights are first used."""
    in_layers = ((number, section) for number, section in sections if section is not None)
    starts = [next(run) for _, run in groupby(in_layers, key=lambda entry: entry[1])]
    one_pass = [HEAD, FIRST_BLOCK, SECOND_BLOCK, TAIL]
    if not starts or [section for _, section in starts] != one_pass * (len(starts) // len(one_pass)):
        raise LayersDiffer("the layers are not used in order")
    pairs = []
    for index in range(0, len(starts), len(one_pass)):
        _, first, second, tail = (number for number, _ in starts[index : index + len(one_pass)])
        if second - first != tail - second:
            raise LayersDiffer("the blocks differ in length")
        pairs.append(_BlockPair(range(first, second), range(second, tail)))
    return pairs


def _expanded_tensors(
    tensors: Sequence[ModelTensor], pairs: Sequence[_BlockPair], repetition: Repetition
) -> tuple[ModelTensor, ...]:
    expanded = [
        repetition.shifted(tensor, repetition.omitted_blocks) if repetition.section_of(tensor.name) == TAIL else tensor
        for tensor in tensors
    ]
    for pair in reversed(pairs):
        block = [tensors[number] for number in pair.second]
        if block != [repetition.shifted(tensors[number], 1) for number in pair.first]:
            raise LayersDiffer("the blocks have different tensors")
        copies = [repetition.shifted(tensor, copy + 1) for copy in range(repetition.omitted_blocks) for tensor in block]
        expanded[pair.second.stop : pair.second.stop] = copies
    return tuple(expanded)


class _GraphExpansion:
    """Inserts copies after each second block of one graph, and renumbers the references to its values."""

    def __init__(
        self, graph: Graph, sections: Sequence[int | None], tensor_pairs: Sequence[_BlockPair], copies: int
    ) -> None:
        self._graph = graph
        self._copies = copies
        self._nodes = dict(enumerate(graph.nodes, len(sections) + len(graph.inputs)))
        self._node_pairs = _block_pairs(
            (number, sections[operand])
            for number, node in self._nodes.items()
            for operand in operands(node)
            if operand < len(sections)
        )
        self._pairs = [*tensor_pairs, *self._node_pairs]

    def expanded(self) -> Graph:
        nodes: list[GraphNode] = []
        for number, node in self._nodes.items():
            pair = self._pair_of(number)
            if pair is None:
                nodes.append(_with_operands(node, map(self._seen_from_outside, operands(node))))
                continue
            nodes.append(_with_operands(node, map(self._new_number, operands(node))))
            if number == pair.second[-1]:
                nodes += self._copies_of(pair)
        outputs = {name: self._seen_from_outside(number) for name, number in self._graph.outputs.items()}
        return replace(self._graph, nodes=tuple(nodes), outputs=outputs)

    def _copies_of(self, pair: _BlockPair) -> list[GraphNode]:
        templates = []
        for first_number, second_number in zip(pair.first, pair.second, strict=True):
            earlier = self._nodes[first_number]
            node = self._nodes[second_number]
            if len(operands(node)) != len(operands(earlier)) or _with_operands(node, operands(earlier)) != earlier:
                raise LayersDiffer(f"the blocks differ in {node.operation}")
            strides = map(self._stride, operands(earlier), operands(node))
            templates.append((node, list(zip(map(self._new_number, operands(node)), strides, strict=True))))
        return [
            _with_operands(node, (number + copy * stride for number, stride in references))
            for copy in range(1, self._copies + 1)
            for node, references in templates
        ]

    def _stride(self, in_first: int, in_second: int) -> int:
        """Return how far an operand's index moves per block: one block's length, or 0 if all layers share it."""
        pair = self._pair_of(in_second)
        stride = 0 if pair is None else len(pair.second)
        if in_second - in_first != stride:
            raise LayersDiffer("the blocks are connected differently")
        return stride

    def _pair_of(self, number: int) -> _BlockPair | None:
        return next((pair for pair in self._pairs if pair.first.start <= number < pair.second.stop), None)

    def _new_number(self, number: int) -> int:
        return number + self._copies * sum(len(pair.second) for pair in self._pairs if pair.second.stop <= number)

    def _seen_from_outside(self, number: int) -> int:
        """Return the new index of a value read outside the blocks, where the second block stands for the last."""
        pair = self._pair_of(number)
        if pair is None:
            return self._new_number(number)
        if number in pair.first:
            raise LayersDiffer("a later node collects values of every layer, as a routers' auxiliary loss does")
        return self._new_number(number) + self._copies * len(pair.second)


def _with_operands(node: GraphNode, numbers: Iterable[int]) -> GraphNode:
    remaining = iter(numbers)
    args = renumbered(node.args, lambda _: next(remaining))
    return replace(node, args=args, named=renumbered(node.named, lambda _: next(remaining)))
