"""Whether a checked program fits the precision of its order. No torch.

Jurors choose their rule by the order's precision. A float32 order that multiplied in bf16 would get an honest worker
slashed, so every node checks this before it bids.
"""

from __future__ import annotations

from ...protocol.errors import LocalError
from ...protocol.units import Precision
from .dataflow import is_product, result_forms
from .document import Document


def product_types(document: Document) -> set[str]:
    """The types in which its graphs multiply matrices."""
    nodes = [node for graph in (document.training, document.evaluation) if graph for node in graph.nodes]
    return {form.dtype for node in nodes if is_product(node) for form in result_forms(node)}


def check_precision(document: Document, precision: Precision) -> None:
    """Raises LocalError if the program multiplies in a type that jurors of `precision` do not allow for."""
    types = product_types(document)
    if "float16" in types:
        fix = 'call model.float(), or store frozen weights in bfloat16 and use precision="bf16"'
        raise LocalError("computes in float16, which nodes do not offer", field="model", fix=fix)
    if "bfloat16" in types and precision != "bf16":
        fix = 'use precision="bf16", or call model.float()'
        raise LocalError(f"is {precision}, and the model computes in bfloat16", field="precision", fix=fix)
