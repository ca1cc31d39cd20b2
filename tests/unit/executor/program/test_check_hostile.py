"""Programs that are made to exhaust or to crash the node that reads them get one line."""

import json
import subprocess
import sys
from contextlib import suppress
from itertools import product

import pytest

from cyxnode.executor.program.check import read_program
from cyxnode.executor.program.operations import operations
from cyxnode.protocol.errors import LocalError
from support.harness.patience import HANG_S
from support.training.small_programs import graph, line_document, node, packed, value

CAPPED = """
import resource, sys
from cyxnode.executor.limits import PROGRAM_MAX_BYTES
from cyxnode.executor.program.check import read_program
from cyxnode.executor.program.document import _DECODED_BYTES, _DECODED_MAX_BYTES
from cyxnode.protocol.errors import LocalError

resource.setrlimit(resource.RLIMIT_DATA, (1 << 30,) * 2)
head, tail = sys.argv[1].encode().split(b'"HERE"')
item = sys.argv[2].encode() + b","
fitting = (_DECODED_MAX_BYTES - 10**5) // sum(size * item.count(mark) for mark, size in _DECODED_BYTES.items())
for count in (PROGRAM_MAX_BYTES - 10**4) // len(item), fitting:
    try:
        read_program(head + item * count + b"0" + tail)
    except LocalError as error:
        print(error)
"""


@pytest.mark.parametrize("item", ["[]", '{"":{}}'])
@pytest.mark.long
def test_a_graph_of_empty_lists_is_refused_within_a_gigabyte(item):
    document = line_document()
    document["training"] = graph([node("cat.default", ["HERE"])], 1, x=["float32", [4]])
    command = [sys.executable, "-c", CAPPED, json.dumps(document), item]
    done = subprocess.run(command, capture_output=True, text=True, timeout=HANG_S, check=False)
    largest, fitting = done.stdout.splitlines()
    assert "more lists and values" in largest
    assert "cannot take" in fitting


def argument(kind, tensor, number, filled):
    if kind[-1] == "?" and not filled:
        return None
    if len(kind) > 1:
        inner = argument(kind[:-1], tensor, number, filled)
        return inner if kind[-1] == "?" else [inner] * filled
    tagged = {"d": {"dtype": "int64"}, "D": {"device": 0}, "m": {"format": "preserve_format"}}
    return {"T": tensor, "b": bool(number), "s": "a", "G": None, **tagged}.get(kind, number)


@pytest.mark.slow
def test_numbers_and_empty_lists_in_place_of_tensors_raise_only_local_errors():
    refused = 0
    for operation in operations().values():
        for tensor, number, filled in product((1, value(1), value(2)), (0, 1), (0, 1)):
            places = operation.positional if filled else operation.positional[: operation.required_count]
            args = [argument(kind, tensor, number, filled) for kind in places]
            nodes = [node("mean.default", value(1), result=["float32", []]), node(operation.name, *args)]
            nodes[1][4] = ["float32", []]
            one = graph(nodes, 2, x=["float32", [4, 2]])
            refused += 1
            with suppress(LocalError):
                read_program(packed(line_document(training=one, evaluation=one)))
                refused -= 1
    assert 0 < refused < 12 * len(operations())
