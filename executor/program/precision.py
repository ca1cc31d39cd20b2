"""Whether a checked program fits the precision of its order. No torch.

Jurors choose their rule by the order's precision. A float32 order that multiplied in bf16 would cost an honest worker
its deposit, so every node widens such a training to float32, and refuses such predictions.
"""

from __future__ import annotations

from msgspec import UNSET
from msgspec.structs import replace

from ...protocol.errors import LocalError
from ...protocol.units import Precision
from .check import Program, read_program
from .dataflow import is_product, result_forms
from .document import ProgramDocument, TensorSpec, encode_document
from .fused import FUSED
from .variants import HALF_TYPES, variant_graph


def product_types(document: ProgramDocument) -> set[str]:
    """The types in which its graphs multiply matrices."""
    nodes = [node for graph in document.graphs for node in graph.nodes]
    types: set[str] = {form.dtype for node in nodes if is_product(node) for form in result_forms(node)}
    for graph in document.graphs:
        if fused := [node for node in graph.nodes if node.operation in FUSED]:  # a loss is float32 in any case
            forms = [TensorSpec(one.dtype, one.shape) for one in document.tensors]
            forms += [TensorSpec(one.dtype, one.shape) for one in graph.inputs]
            known = [*forms, *(node.result for node in graph.nodes)]
            types |= {FUSED[node.operation](node, known).product_type for node in fused}
    return types


def program_in(program: Program, precision: Precision) -> Program:
    """A training as nodes run it. In float32, frozen half-precision weights are widened for each use, and nothing is
    rounded to 16 bits. Raises LocalError if it multiplies in a type that jurors of `precision` do not allow for."""
    document = program.document
    if precision == "float32" and product_types(document).intersection(HALF_TYPES):
        graphs = {"training": program.training.graph, "evaluation": program.evaluation.graph}
        widened = {name: variant_graph(document.tensors, graph, "float32") for name, graph in graphs.items()}
        others = tuple(variant_graph(document.tensors, one.graph, "float32") for one in program.other_shapes)
        program = read_program(encode_document(replace(document, **widened, other_shapes=others or UNSET)))
    check_precision(program.document, precision)
    return program


def check_precision(document: ProgramDocument, precision: Precision) -> None:
    """Raises LocalError if the program multiplies in a type that jurors of `precision` do not allow for."""
    types = product_types(document)
    if "float16" in types:
        fix = 'call model.float(), or store frozen weights in bfloat16 and use precision="bf16"'
        raise LocalError("computes in float16, which nodes do not offer", field="model", fix=fix)
    if "bfloat16" in types and precision != "bf16":
        fix = 'use precision="bf16", or call model.float()'
        raise LocalError(f"is {precision}, and the model computes in bfloat16", field="precision", fix=fix)
