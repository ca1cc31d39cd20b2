"""The test vectors of each protocol version: what today's code encodes, and what was recorded."""

import json
from pathlib import Path

from cyxnode.protocol.envelope import codec
from cyxnode.protocol.envelope.envelope import kind_of, seal
from cyxnode.protocol.envelope.gossip import pack
from fuzz.sample_receipt import receipt
from sample_messages import GENESIS, INNER, KEY, MESSAGES

TESTS = Path(__file__).parent
PRESENCE = ("Capability", "Heartbeat")


def vectors_path(version):
    return TESTS / "vectors" / f"protocol-{version}.json"


def recorded_vectors(version):
    return json.loads(vectors_path(version).read_text())


def released_vectors():
    """The sha256 of the vectors file of each protocol version that a release speaks."""
    releases = [json.loads(path.read_text()) for path in TESTS.glob("releases/*/release.json")]
    return {one["protocol_version"]: one["vectors_sha256"] for one in releases}


def current_vectors():
    bodies = {f"body.{type(message).__name__}": codec.encode(message).hex() for message in (*MESSAGES, *INNER)}
    sealed = {f"envelope.{kind_of(message)}": seal(KEY, GENESIS, message).hex() for message in MESSAGES}
    gossip = {"gossip.two records": pack([bytes.fromhex(sealed[f"envelope.{kind}"]) for kind in PRESENCE]).hex()}
    return bodies | sealed | gossip | {"receipt": json.dumps(receipt(), sort_keys=True)}
