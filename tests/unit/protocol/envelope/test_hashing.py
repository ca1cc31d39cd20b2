"""What an envelope's hashes cover, and their frozen values. Changing a byte would fork the network."""

from __future__ import annotations

import json
from pathlib import Path

from cyxnode.protocol.envelope.envelope import envelope_message
from cyxnode.protocol.messages.presence import membership_digest
from support.network.sample_messages import run

VECTORS = Path(__file__).parents[3] / "vectors" / "hashing.json"


def test_the_signed_bytes_separate_kind_from_body() -> None:
    assert envelope_message(b"g" * 32, "Bid", b"X") != envelope_message(b"g" * 32, "BidX", b"")


def test_no_hash_has_changed() -> None:
    values = {
        "envelope_message": envelope_message(run(160), "Bid", b"body", version=2),
        "membership_digest": membership_digest([run(64), run(32)]),
        "membership_digest.alone": membership_digest([run(32)]),
    }
    assert {name: value.hex() for name, value in values.items()} == json.loads(VECTORS.read_text())
