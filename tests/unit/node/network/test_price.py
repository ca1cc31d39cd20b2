"""The price that `up` proposes."""

import pytest
from msgspec.structs import replace

from cyxnode.node.network.price import PriceProposal, propose_price
from cyxnode.protocol.messages.presence import Capability
from support.network.sample_messages import MESSAGES

SAMPLE = next(one for one in MESSAGES if isinstance(one, Capability))


def node(rate, mflop_per_s, device="cpu"):
    return replace(SAMPLE, rate_micro_per_s=rate, mflop_per_s=mflop_per_s, device=device)


@pytest.mark.parametrize(
    ("kind", "mflop_per_s", "market", "expected"),
    [
        ("cpu", 5_000, [], (20_000, 0)),
        ("cpu", 12_345, [], (49_000, 0)),
        ("cuda", 900_000, [node(20_000, 5_000)], (400_000, 0)),
        ("cpu", 10_000, [node(10_000, 5_000), node(30_000, 10_000), node(10**9, 1)], (30_000, 3)),
        ("cuda", 500_000, [node(600_000, 1_000_000, "cuda")], (300_000, 1)),
        ("cpu", 5_000, [node(1, 10**9)], (2_000, 1)),
        ("cpu", 5_000, [node(10**9, 1)], (200_000, 1)),
        ("cpu", 5_000, [node(0, 5_000), node(5, 0)], (20_000, 0)),
    ],
)
def test_the_price_follows_the_market_per_unit_of_work_and_ignores_outliers(kind, mflop_per_s, market, expected):
    assert propose_price(kind, mflop_per_s, market) == PriceProposal(*expected)
