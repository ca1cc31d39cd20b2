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
    """Return a captured graph that adds a product of this rank to 216 rows of width 576."""
    weight = ModelTensor("weight", "float32", (rank, 576), "trained")
    inputs = Input("base", "float32", (216, 576)), Input("low", "float32", (216, rank))
    node = GraphNode("addmm.default", [{"v": 1}, {"v": 2}, {"v": 0}], {}, None, TensorSpec("float32", (216, 576)))
    graph = Graph(inputs, (node,), {"outputs": 3})
    return encode_document(ProgramDocument(1, "2.9", (weight,), evaluation=graph, training=graph))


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
