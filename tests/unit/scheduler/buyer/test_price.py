"""The default price limit of a buyer that sets no budget."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest
import trio
from msgspec.structs import replace

from cyxnode.protocol.contract.statements import FLOAT32
from cyxnode.protocol.messages.presence import Capability
from cyxnode.protocol.ports.members import PUBLIC
from cyxnode.protocol.units import MicroCyx, NodeId
from cyxnode.scheduler.buyer.jury import JuryFinder
from cyxnode.scheduler.buyer.network_kinds import OpenMarket
from cyxnode.scheduler.buyer.pricing import Pricing
from cyxnode.scheduler.buyer.providers import Providers
from cyxnode.simulation.workloads import GPU_WORKLOADS, workload_request
from support.market.node_world import sample_request

CPU = Capability(
    sequence=1, sent_at_ms=1, execution_class=FLOAT32, device="cpu", memory_mb=64_000, sandbox="", rate_micro_per_s=1,
    mflop_per_s=5_000, region="", version="", addresses=(), disk_mb=1_000, uplink_kb_per_s=2_500,
)  # fmt: skip

PARTY = SimpleNamespace(wire=SimpleNamespace(members=PUBLIC))


def pricing_of(nodes) -> Pricing:
    return Pricing(PARTY, nodes, JuryFinder(None, None), Providers(PARTY, nodes), OpenMarket())


class Nodes:
    """A fake presence service whose nodes differ only in their rate, in micro-CYX per second."""

    def __init__(self, *rates: int) -> None:
        self.exchange = self
        self.rates = rates

    def is_fresh(self, execution_class: bytes) -> bool:
        return True

    def alive(self, execution_class: bytes = b"") -> dict[NodeId, Any]:
        return {NodeId(bytes([at]) * 32): replace(CPU, rate_micro_per_s=rate) for at, rate in enumerate(self.rates)}


@pytest.mark.parametrize(
    ("rates", "offered"),
    [((10_000, 20_000, 30_000), 37_500), ((10_000, 20_000, 10**12), 25_000), ((20_000,), 25_000)],
    ids=["the highest", "not what one node alone would like", "of one node"],
)
def test_the_default_limit_follows_the_highest_live_price_except_outliers(rates: tuple[int, ...], offered: int) -> None:
    pricing = pricing_of(Nodes(*rates))
    quote = trio.run(pricing.priced, sample_request(20))  # one second of work
    assert quote.price_limit == MicroCyx(offered)


@pytest.mark.parametrize("gpus", [1, 8])
def test_cpus_that_would_take_days_do_not_set_the_default_of_a_gpu_job(gpus: int) -> None:
    """Half an hour of ResNet-50 costs 760 CYX on the GPU, and 45,000 with its fees on a CPU core."""
    cpu = replace(CPU, rate_micro_per_s=20_000, bf16_mflop_per_s=5_000, disk_mb=10**6, uplink_kb_per_s=10**5)
    gpu = replace(cpu, device="cuda", rate_micro_per_s=400_000, bf16_mflop_per_s=2_325_000)
    nodes = Nodes()
    nodes.alive = lambda *_: dict(enumerate([gpu] * gpus + [cpu] * 3))  # type: ignore[assignment]
    pricing = pricing_of(nodes)
    quote = trio.run(pricing.priced, workload_request(GPU_WORKLOADS["resnet50"], 41_860))
    assert 760 * 10**6 < quote.cost_limit < 1_100 * 10**6


@pytest.mark.parametrize(
    ("node_count", "terms", "surveys"),
    [
        (16, {"budget": 10**6}, 0),
        (15, {"budget": 10**6}, 1),
        (16, {}, 1),
        (16, {"budget": 10**6, "max_cost": 10**7}, 1),
    ],
)
def test_only_a_job_with_a_budget_and_many_known_nodes_needs_no_fresh_survey(node_count, terms, surveys) -> None:
    nodes = Nodes(*[20_000] * node_count)
    nodes.is_fresh = lambda execution_class: False
    nodes.survey = AsyncMock()
    quote = trio.run(pricing_of(nodes).priced, sample_request(20).with_terms(**terms))
    assert (nodes.survey.await_count, quote.going_price) == (surveys, 20_000)


class NodesFoundBySurvey(Nodes):
    """A presence service that is empty until a survey finds one node."""

    async def survey(self, execution_class: bytes, until: object) -> None:
        await trio.lowlevel.checkpoint()
        self.rates = (20_000,)


def test_a_buyer_that_knows_no_nodes_surveys_again_immediately() -> None:
    pricing = pricing_of(NodesFoundBySurvey())
    assert trio.run(pricing.priced, sample_request(20)).price_limit == MicroCyx(25_000)
