"""A batch plan on a node: what it refuses, what it charges, and how little of the data a juror needs."""

from __future__ import annotations

import time
from functools import cache

import msgspec
import numpy as np
import pytest
import torch
from msgspec.structs import replace
from torch import nn
from torch.utils.data import DataLoader

from cyxnode.executor.data.columns import PLAN
from cyxnode.executor.data.tensors import read_tensors, write_tensors
from cyxnode.executor.program.document import decode_document, encode_document
from cyxnode.executor.steps import order as order_module
from cyxnode.executor.steps.computation import Computation
from cyxnode.executor.steps.order import check_order, judged_bytes, step_mflop
from cyxnode.executor.training.trial import try_training
from cyxnode.protocol.envelope.cid import CHUNK_BYTES, cid_of
from cyxnode.protocol.errors import LocalError, OrderAtFault
from support.training.data_jobs import prepared
from support.training.training_orders import make_order, result_of

CPU = torch.device("cpu")
WIDTH = 16_384


@cache
def planned():
    """Two epochs of batches with 2, 2, … and 1 examples of 64 KiB."""
    torch.manual_seed(0)
    examples = [(torch.rand(WIDTH), at % 2) for at in range(201)]
    ready = prepared(nn.Linear(WIDTH, 2), DataLoader(examples, 2, shuffle=True), epochs=2, validation=0)
    return ready.order, dict(ready.blobs)


def with_blob(field: str, blob: bytes):
    order, blobs = planned()
    return replace(order, **{field: cid_of(blob)}), {**blobs, cid_of(blob): blob}


def with_plan(change):
    order, blobs = planned()
    tensors = read_tensors(blobs[order.train])
    plan = change(tensors.pop(PLAN).copy())
    return with_blob("train", write_tensors(tensors if plan is None else {**tensors, PLAN: plan}))


def with_graphs(change):
    order, blobs = planned()
    document = decode_document(blobs[order.program])
    return with_blob("program", encode_document(replace(document, other_shapes=change(document))))


def setting(place: int, value: int):
    def change(plan):
        plan[1, 7, place] = value
        return plan

    return change


def test_an_order_without_a_plan_has_the_bytes_that_it_had() -> None:
    order, blobs = make_order()
    assert "other_shapes" not in msgspec.json.decode(blobs[order.program])
    assert set(read_tensors(blobs[order.train])) == {"x", "y"}


@pytest.mark.parametrize("step", [0, 100, 150, 201])
def test_a_juror_computes_any_step_from_the_chunks_that_it_fetches(step: int) -> None:
    order, blobs = planned()
    whole = blobs[order.train]
    fetched = set()
    part = bytearray(len(whole))

    def bring(chunks) -> None:
        for chunk in chunks:
            fetched.add(chunk)
            part[chunk * CHUNK_BYTES : (chunk + 1) * CHUNK_BYTES] = whole[
                chunk * CHUNK_BYTES : (chunk + 1) * CHUNK_BYTES
            ]

    bring([0])
    worker = Computation(check_order(order, blobs), CPU)
    juror = Computation(check_order(order, {**blobs, order.train: memoryview(part)}, bring), CPU)
    expected = worker.gradient(worker.first, step)
    assert all(torch.equal(value, expected[name]) for name, value in juror.gradient(juror.first, step).items())
    assert len(fetched) <= 5 and len(whole) > 50 * CHUNK_BYTES
    assert len(fetched) * CHUNK_BYTES <= judged_bytes(worker.checked)


HOSTILE = {
    "no plan": (with_plan, lambda plan: None, "has no batch plan"),
    "no such row": (with_plan, setting(2, 201), "holds 201, and there are 201 examples"),
    "negative row": (with_plan, setting(1, -1), "holds -1"),
    "no such shape": (with_plan, setting(0, 2), "there are 2 shapes of batch"),
    "narrow": (with_plan, lambda plan: plan[..., :2], r"not int32 \[epochs, batches, 3\]"),
    "empty": (with_plan, lambda plan: plan[:0], "not int32"),
    "floats": (with_plan, lambda plan: plan.astype(np.float32), "not int32"),
    "short": (with_plan, lambda plan: plan[:, :50], "steps: is 202"),
    "one shape twice": (with_graphs, lambda document: (document.training,), "two graphs for one batch shape"),
    "whose inputs differ": (
        with_graphs,
        lambda document: (replace(document.training, inputs=document.training.inputs[::-1]),),
        "whose inputs differ",
    ),
}


@pytest.mark.parametrize(("make", "change", "message"), HOSTILE.values(), ids=HOSTILE)
def test_hostile_plans_are_refused(make, change, message: str) -> None:
    with pytest.raises(LocalError, match=message):
        check_order(*make(change))


def test_a_false_claim_in_a_later_graph_is_the_orders_fault() -> None:
    def lying(document):
        graph = document.other_shapes[0]
        first = replace(graph.nodes[0], result=replace(graph.nodes[0].result, shape=(1, 3)))
        return (replace(graph, nodes=(first, *graph.nodes[1:])),)

    compute = Computation(check_order(*with_graphs(lying)), CPU)
    compute.gradient(compute.first, 0)
    with pytest.raises(OrderAtFault):
        compute.gradient(compute.first, 100)


def test_each_step_is_priced_by_its_shape_and_none_may_be_far_dearer(monkeypatch) -> None:
    checked = check_order(*planned())
    costs = step_mflop(checked)
    assert np.flatnonzero(costs < costs.max()).tolist() == [100, 201]
    attempt = result_of(try_training(Computation(checked, CPU), CPU, time.monotonic() + 3_600))
    assert attempt.unit_ms and not attempt.objection
    monkeypatch.setattr(order_module, "BATCH_COST_SPREAD_MAX", 1)
    with pytest.raises(LocalError, match="times the mean"):
        check_order(*planned())
