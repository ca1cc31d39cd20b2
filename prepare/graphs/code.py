"""Writes a checked graph as a standalone PyTorch module with the same outputs and state dict. This imports no torch.

The only text of a user that reaches the code is node ids, which the reader has restricted to lower-case identifiers.
"""

from __future__ import annotations

import ast
import keyword
import re
from collections.abc import Iterator, Sequence
from functools import cache
from pathlib import Path

from .names import MODULE_ATTRIBUTES
from .operations import OPS, has_shortcut, numbers
from .reader import INPUT, JsonGraph, JsonGraphNode

LINE_LENGTH = 120
INDENT = " " * 8  # of a method's body
# Operations that are written as an expression in `forward`, without a layer.
EXPRESSION_OPS = frozenset({"Add", "Concat", "Mul", "Reshape", "Transpose"})
# The classes of `modules.py` that an operation needs, with its own last.
BLOCK_CLASSES = {
    "PositionEmbedding": ("PositionEmbedding",),
    "MultiheadSelfAttention": ("SelfAttention",),
    "TransformerBlock": ("SelfAttention", "TransformerBlock"),
    "ResidualBlock": ("ResidualBlock",),
}
BLOCK_PARAMETERS = {"embed_dim": "width", "num_heads": "heads", "feedforward": "inner"}
# Other arguments are left out where they have their default, which is PyTorch's too.
ALWAYS_WRITTEN = frozenset({"dim", "p"})
RESERVED_VARIABLES = frozenset({*keyword.kwlist, INPUT, "inputs", "self", "torch", "x"})
FILE_DOCSTRING = '''"""A model with {parameters:,} parameters, exported from a cyxnode graph.

To use the weights of a training:

    from safetensors.torch import load_file

    model = Model()
    model.load_state_dict(load_file("weights.safetensors"))  # Give the path of your result.
    model.eval()
"""'''
PREDICTOR_DOCSTRING = '''"""A model with {parameters:,} parameters, exported from a cyxnode graph.

To use the weights of a training with auto_preprocess:

    from safetensors.torch import load_file

    predict = Predictor(Model(), load_file("weights.safetensors"))  # Give the path of your result.
    print(predict.columns, predict.classes)
    print(predict(examples))  # a list of raw rows as dicts, or of image paths
"""'''
PREDICTOR_IMPORTS = """import json
import math
import re
import unicodedata
import warnings
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from datetime import date
from typing import Any
"""


def pytorch_code(graph: JsonGraph, *, with_predictor: bool = False) -> str:
    """Return a Python file that needs only PyTorch and defines the class `Model`, and on request `Predictor`."""
    block_names = dict.fromkeys(name for node in graph.nodes for name in BLOCK_CLASSES.get(node.op, ()))
    classes = "\n\n\n".join([*(_class_sources()[name] for name in block_names), "\n".join(_model_lines(graph))])
    imports = ["import math\n"] if "SelfAttention" in block_names else []
    if with_predictor:
        classes = "\n\n\n".join([classes, *_predictor_sources()])
        imports = [PREDICTOR_IMPORTS]
    if re.search(r"\btorch\.", classes):
        imports.append("import torch")
    imports.append("from torch import Tensor, nn")
    if "TransformerBlock" in block_names:
        imports.append("from torch.nn import functional")
    docstring = PREDICTOR_DOCSTRING if with_predictor else FILE_DOCSTRING
    return "\n".join([docstring.format(parameters=graph.parameters), "", *imports, "", "", classes, ""])


def _predictor_sources() -> Iterator[str]:
    for name in ("datasets/cell_values.py", "datasets/date_values.py", "graphs/predictor.py"):
        source = (Path(__file__).parents[1] / name).read_text("utf-8")
        for node in ast.parse(source).body:
            if isinstance(node, ast.ClassDef | ast.FunctionDef):
                yield ast.get_source_segment(source, node) or ""


@cache
def _class_sources() -> dict[str, str]:
    """Return the classes of `modules.py` without their casts, so that an export runs the code that was trained."""
    source = Path(__file__).with_name("modules.py").read_text("utf-8")
    classes = (node for node in ast.parse(source).body if isinstance(node, ast.ClassDef))
    cast_call = re.compile(r"cast\(Tensor, (.*)\)$", re.MULTILINE)
    return {node.name: cast_call.sub(r"\1", ast.get_source_segment(source, node) or "") for node in classes}


def _model_lines(graph: JsonGraph) -> Iterator[str]:
    input_text = f"{graph.input_dtype} inputs of shape {_batch_shape(graph.input_shape)}"
    yield "class Model(nn.Module):"
    yield f'    """Maps {input_text} to {_batch_shape(graph.output_shape)}."""'
    yield ""
    yield "    def __init__(self) -> None:"
    yield f"{INDENT}super().__init__()"
    for node in graph.nodes:
        if node.op not in EXPRESSION_OPS:
            yield from _layer_lines(node)
    yield ""
    variables = _variable_names(graph)
    yield f"    def forward(self, {variables[INPUT]}: Tensor) -> Tensor:"
    shapes = {INPUT: graph.input_shape}
    for node in graph.nodes:
        shapes[node.id] = OPS[node.op].shape(node.args, tuple(shapes[source] for source in node.inputs))
        comment = "" if shapes[node.id] == shapes[node.inputs[0]] else f"  # {_batch_shape(shapes[node.id])}"
        expression = _expression(node, [variables[source] for source in node.inputs])
        yield f"{INDENT}{variables[node.id]} = {expression}{comment}"
    yield f"{INDENT}return {variables[graph.output]}"


def _batch_shape(shape: Sequence[int]) -> str:
    return f"(batch, {', '.join(map(str, shape))})"


def _is_reserved(node_id: str) -> bool:
    return keyword.iskeyword(node_id) or node_id in MODULE_ATTRIBUTES


def _layer(node_id: str) -> str:
    return f'self._modules["{node_id}"]' if _is_reserved(node_id) else f"self.{node_id}"


def _layer_lines(node: JsonGraphNode) -> Iterator[str]:
    if node.op in BLOCK_CLASSES:
        constructor = BLOCK_CLASSES[node.op][-1]
        arguments = [f"{BLOCK_PARAMETERS.get(name, name)}={value!r}" for name, value in node.args.items()]
        if node.op == "ResidualBlock":
            arguments.append(f"shortcut={has_shortcut(node.args)}")
    else:
        constructor = f"nn.{node.op}"
        arguments = [
            f"{name}={value!r}"
            for name, value in node.args.items()
            if name in ALWAYS_WRITTEN or value != OPS[node.op].args[name].default
        ]
    if _is_reserved(node.id):
        yield f"{INDENT}# Python or nn.Module reserves this name, so it cannot be an attribute."
    start = f"{INDENT}{_layer(node.id)} = {constructor}("
    line = f"{start}{', '.join(arguments)})"
    if len(line) <= LINE_LENGTH:
        yield line
    else:
        yield start
        yield from (f"{INDENT}    {argument}," for argument in arguments)
        yield f"{INDENT})"


def _variable_names(graph: JsonGraph) -> dict[str, str]:
    """Name the value of each node: `x` if only the next line reads it, and after its node otherwise."""
    node_ids = [INPUT, *(node.id for node in graph.nodes)]
    last_use = {source: line for line, node in enumerate(graph.nodes, 1) for source in node.inputs}
    taken_names = {*RESERVED_VARIABLES, *node_ids}
    variables = {}
    for line, node_id in enumerate(node_ids):
        name = node_id
        if last_use.get(node_id, line) <= line + 1:
            name = "x"
        elif node_id == INPUT:
            name = "inputs"
        elif node_id in RESERVED_VARIABLES:
            while name in taken_names:
                name += "_"
        variables[node_id] = name
    return variables


def _expression(node: JsonGraphNode, inputs: Sequence[str]) -> str:
    match node.op:
        case "Add":
            return " + ".join(inputs)
        case "Mul":
            return " * ".join(inputs)
        case "Concat":
            return f"torch.cat([{', '.join(inputs)}], dim={node.args['dim']})"
        case "Reshape":
            return f"{inputs[0]}.reshape(-1, {', '.join(map(str, numbers(node.args, 'shape')))})"
        case "Transpose":
            return f"{inputs[0]}.transpose({node.args['dim0']}, {node.args['dim1']}).contiguous()"
        case "Embedding":
            return f"{_layer(node.id)}({inputs[0]}.long())"
        case _:
            return f"{_layer(node.id)}({inputs[0]})"
