"""A buyer sends its download hint to at most one provider."""

from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
from msgspec.structs import replace

from cyxnode.protocol.messages.hosting import DownloadHint
from cyxnode.protocol.messages.presence import Capability, SlotGroup
from cyxnode.scheduler.buyer.auction.sellers import Sellers
from cyxnode.scheduler.buyer.download_hint import send_download_hint
from cyxnode.scheduler.buyer.terms import JobTerms
from support.network.sample_messages import MESSAGES

FREE = SlotGroup(kind="cpu", model="", slots=1, memory_mb=1, busy=0, paused=0)
SAMPLE = next(message for message in MESSAGES if isinstance(message, Capability))
SLOW = replace(SAMPLE, device="cpu", region="eu", mflop_per_s=1, hardware=(FREE,), judge_only=False)


@pytest.mark.parametrize(
    ("changes", "terms", "recipients"),
    [
        ({}, {}, [b"fast"]),
        ({"judge_only": True}, {}, [b"slow"]),
        ({"hardware": (replace(FREE, busy=1),)}, {}, [b"slow"]),
        ({"hardware": (replace(FREE, paused=1),)}, {}, [b"slow"]),
        ({"region": "us"}, {"region": "eu"}, [b"slow"]),
        ({}, {"sellers": Sellers(only=frozenset({b"slow"}))}, [b"slow"]),
        ({}, {"device": "cuda"}, []),
    ],
)
async def test_the_fastest_free_provider_that_the_terms_admit_gets_the_hint(changes, terms, recipients):
    offers = {b"slow": SLOW, b"fast": replace(SLOW, mflop_per_s=2, **changes)}
    wire = Mock(deliver=AsyncMock())
    buyer = SimpleNamespace(
        party=SimpleNamespace(policy=SimpleNamespace(is_group=True), wire=wire),
        presence=SimpleNamespace(exchange=AsyncMock(is_fresh=lambda pool: False), alive=lambda pool: offers),
        resolve=AsyncMock(side_effect=lambda sellers: sellers),
    )
    await send_download_hint(buyer, DownloadHint(repository="a/b", revision="main"), JobTerms(**terms))
    assert [call.args[0] for call in wire.deliver.call_args_list] == recipients
