"""Makes a validated graph conform to its order's precision, without importing torch.

Jurors choose their rule by the order's precision. A float32 order that multiplied in bf16 would cost an honest worker
its deposit, so every node widens such a training to float32, and refuses such predictions.
"""

from __future__ import annotations

from msgspec import UNSET
from msgspec.structs import replace

from ...protocol.errors import LocalError
from ...protocol.units import Precision
from .check import Program, read_program
from .dataflow import is_product, result_specs
from .document import ProgramDocument, TensorSpec, encode_document
from .fused import FUSED
from .variants import HALF_TYPES, variant_graph


def product_types(document: ProgramDocument) -> set[str]:
    """Return the dtypes in which the document's graphs multiply matrices."""
    nodes = [node for graph in document.graphs for node in graph.nodes]
    types: set[str] = {spec.dtype for node in nodes if is_product(node) for spec in result_specs(node)}
    for graph in document.graphs:
        # The fused loss always returns float32, so its result does not reveal the dtype of its products.
        if fused := [node for node in graph.nodes if node.operation in FUSED]:
            specs = [TensorSpec(tensor.dtype, tensor.shape) for tensor in document.tensors]
            specs += [TensorSpec(tensor.dtype, tensor.shape) for tensor in graph.inputs]
            all_specs = [*specs, *(node.result for node in graph.nodes)]
            types |= {FUSED[node.operation](node, all_specs).product_type for node in fused}
    return types


def program_in(program: Program, precision: Precision) -> Program:
    """Return a training program as nodes run it at `precision`.

    In float32, frozen half-precision weights are upcast on each use and nothing is rounded to 16 bits. Raises
    LocalError like `check_precision`.
    """
    document = program.document
    if precision == "float32" and product_types(document).intersection(HALF_TYPES):
        graphs = {"training": program.training.graph, "evaluation": program.evaluation.graph}
        widened = {name: variant_graph(document.tensors, graph, "float32") for name, graph in graphs.items()}
        others = tuple(variant_graph(document.tensors, checked.graph, "float32") for checked in program.other_shapes)
        program = read_program(encode_document(replace(document, **widened, other_shapes=others or UNSET)))
    check_precision(program.document, precision)
    return program


def check_precision(document: ProgramDocument, precision: Precision) -> None:
    """Raise LocalError if a graph multiplies in a dtype that cannot be verified at `precision`."""
    types = product_types(document)
    if "float16" in types:
        fix = 'call model.float(), or store frozen weights in bfloat16 and use precision="bf16"'
        raise LocalError("computes in float16, which nodes do not offer", field="model", fix=fix)
    if "bfloat16" in types and precision != "bf16":
        fix = 'use precision="bf16", or call model.float()'
        raise LocalError(f"is {precision}, and the model computes in bfloat16", field="precision", fix=fix)
