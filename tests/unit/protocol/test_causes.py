"""A cause survives the field that carries it."""

from cyxnode.protocol.causes import shortened
from cyxnode.protocol.messages.trade import Reason
from cyxnode.protocol.units import NodeId, base58
from cyxnode.scheduler.data.source import FetchCause, NotFetched
from cyxnode.scheduler.worker.quoting import Unfit

CID, NODE = "bafybei" + "a" * 52, NodeId(bytes(range(100, 132)))


def test_ids_are_abbreviated_before_any_word_is_lost():
    text = f"{CID} from {base58(NODE)}: the relay refused the connection"
    assert shortened(text) == text
    assert shortened(text, 70) == f"bafybeia… from {base58(NODE)[:8]}…: the relay refused the connection"


def test_it_fits_and_keeps_both_ends():
    for limit in range(30, 140):
        text = shortened(f"context: {'word ' * 20}(fix: this)", limit)
        assert len(text) <= limit and text.startswith("context: ") and text.endswith(" (fix: this)")


def test_a_failed_download_begins_with_its_cause():
    failure = NotFetched(CID, {NODE: (FetchCause.SLOW, "below 8 Mbit/s")})
    assert "is too slow (below 8 Mbit/s)" in Unfit(Reason.SLOW, str(failure)).hint[:60]
