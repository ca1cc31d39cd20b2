"""The quoted duration, and the work behind it."""

from dataclasses import replace

import pytest
from msgspec import structs

from cyxnode.client.record.duration import duration_range_s, remaining_s
from cyxnode.executor.program.check import read_model
from cyxnode.executor.program.document import (
    Graph,
    GraphNode,
    Input,
    ModelTensor,
    ProgramDocument,
    TensorSpec,
    encode_document,
)
from cyxnode.executor.program.work import computed_share
from support.market.node_world import sample_request
from support.market.offers import gpu_offer


def product_graph(rank):
    """Return a captured graph that adds a product of this rank to 216 rows of width 576. All operands are trained."""
    shapes = {"weight": (rank, 576), "base": (216, 576), "low": (216, rank)}
    tensors = tuple(ModelTensor(name, "float32", shape, "trained") for name, shape in shapes.items())
    node = GraphNode("addmm.default", [{"v": 1}, {"v": 2}, {"v": 0}], {}, None, TensorSpec("float32", (216, 576)))
    graph = Graph((Input("x", "float32", (1,)),), (node,), {"outputs": 4})
    return encode_document(ProgramDocument(1, "2.9", tensors, evaluation=graph, training=graph))


def two_layers(first, second, *, is_training=True):
    """Return a captured graph of two linear layers, with these kinds of weights."""
    weights = ModelTensor("first", "float32", (576, 576), first), ModelTensor("second", "float32", (576, 576), second)
    rows = TensorSpec("float32", (216, 576))
    nodes = [GraphNode("linear.default", [{"v": 2 + number}, {"v": number}], {}, None, rows) for number in range(2)]
    graph = Graph((Input("x", "float32", rows.shape),), tuple(nodes), {"outputs": 4})
    return encode_document(
        ProgramDocument(1, "2.9", weights, evaluation=graph, training=graph if is_training else None)
    )


@pytest.mark.parametrize(
    ("first", "second", "products"),
    [("trained", "trained", 5), ("trained", "fixed", 4), ("fixed", "trained", 3)],
)
def test_a_step_is_quoted_without_the_gradients_that_nothing_needs(first, second, products):
    """The announced work counts six products: one forward and two backward for each layer."""
    assert computed_share(*read_model(two_layers(first, second))) == pytest.approx(products / 6)


def test_a_prediction_is_quoted_in_full_although_all_its_weights_are_frozen():
    assert computed_share(*read_model(two_layers("fixed", "fixed", is_training=False))) == 1


def test_only_a_small_group_s_jurors_download_while_the_worker_trains():
    def quote_s(judged_mb, is_group, live_nodes=2):
        job = (
            sample_request(45).with_terms(min_jury=1).with_size(work_mflop=90 * 500_000, judged_bytes=judged_mb * 10**6)
        )
        return duration_range_s(job, gpu_offer(uplink_kb_per_s=25_000), live_nodes, is_group=is_group)[0]

    assert quote_s(5_000, True) == quote_s(0, True)
    assert quote_s(20_000, True) - quote_s(0, True) == pytest.approx(200 - 98, abs=1)  # The trial and steps take 98 s.
    assert quote_s(5_000, True, 12) - quote_s(0, True, 12) == pytest.approx(50, abs=1)
    assert quote_s(5_000, False) - quote_s(0, False) == pytest.approx(50, abs=1)


def test_a_low_rank_product_is_quoted_at_its_rank():
    assert computed_share(*read_model(product_graph(576))) == 1
    job = sample_request(997).with_terms(min_jury=0).with_size(work_mflop=997 * 10 * 500_000)
    lora = replace(job, order=structs.replace(job.order, program="lora"), blobs={"lora": product_graph(8)})
    assert duration_range_s(lora, gpu_offer(), 1)[0] == pytest.approx(970, abs=10)  # of 10,000 s by its announce


def test_the_readme_job_is_quoted_within_a_factor_of_one_and_a_half():
    """On two cores with one local juror, it took 108 s, of which its 45 steps took 64."""
    job = sample_request(45).with_terms(min_jury=1)
    job = job.with_size(work_mflop=64 * 500_000, state_bytes=29_306_880, judged_bytes=548 * 10**6)
    low_s, high_s = duration_range_s(job, gpu_offer(uplink_kb_per_s=25_000), 2)
    assert 108 / 1.5 < low_s <= high_s < 108 * 1.5


def test_the_fixed_costs_of_a_short_job_in_a_group_are_quoted_within_a_tenth():
    """On two cores with one local juror, the README's job took 118 s, of which its 45 steps took 87."""
    job = sample_request(45).with_terms(min_jury=1)
    job = job.with_size(work_mflop=87 * 500_000, state_bytes=29_306_880, judged_bytes=548 * 10**6)
    low_s, _ = duration_range_s(job, gpu_offer(uplink_kb_per_s=25_000), 2, is_group=True)
    assert low_s == pytest.approx(118, rel=0.1)


def test_the_time_left_falls_steadily_across_claims():
    times_s = [remaining_s(step, 500, 13, 1_800) for step in range(500)]
    assert all(12 < times_s[step] - times_s[step + 1] < 14 for step in range(499))
