"""Tests the peak memory of a pass. A result is freed after its last use, including uses through views."""

from __future__ import annotations

from cyxnode.executor.program.check import read_model
from cyxnode.executor.program.peak import peak_bytes
from support.training.small_programs import graph, line_document, node, packed, value

WIDE = ["float32", [4, 100]]
NARROW = ["float32", [4]]


def test_results_are_freed_after_their_last_use() -> None:
    nodes = [
        node("relu.default", value(1), result=WIDE),  # 2
        node("relu.default", value(2), result=WIDE),  # 3: both are there
        node("view.default", value(3), [400], result=["float32", [400]]),  # 4 is 3
        node("relu.default", value(1), result=WIDE),  # 5: 3 is still needed through its view 4
        node("relu.default", value(5), result=WIDE),  # 6: the peak, with 3 and 5
        node("sum.default", value(4), result=["float32", []]),  # 7
        node("sum.dim_IntList", value(6), [1], result=NARROW),  # 8
    ]
    one = graph(nodes, 7, x=WIDE) | {"outputs": {"loss": 7, "outputs": 8}}
    document, used = read_model(packed(line_document(training=None, evaluation=one)))
    assert peak_bytes(document, used.graph) == 3 * 1_600
    assert used.activation_bytes == 4 * 1_600 + 4 + 16
