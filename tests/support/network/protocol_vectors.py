"""The test vectors of each protocol version: what today's code encodes, and what was recorded."""

import json
from hashlib import sha256
from pathlib import Path

import msgspec

from cyxnode.protocol.envelope import codec
from cyxnode.protocol.envelope.envelope import kind_of, seal
from cyxnode.protocol.envelope.gossip import pack
from fuzz.sample_receipt import receipt
from support.network.sample_messages import GENESIS, INNER, KEY, MESSAGES

TESTS = Path(__file__).parents[2]
PRESENCE = ("Capability", "Heartbeat")


def vectors_path(version):
    return TESTS / "vectors" / f"protocol-{version}.json"


def recorded_vectors(version):
    return json.loads(vectors_path(version).read_text())


def released_vectors():
    """The sha256 of the vectors file of each protocol version that a release speaks."""
    releases = [json.loads(path.read_text()) for path in TESTS.glob("releases/*/release.json")]
    return {one["protocol_version"]: one["vectors_sha256"] for one in releases}


def message_types_digest():
    """Hash the types, bounds, allowed values and defaults of all messages."""

    def described(value):
        if isinstance(value, msgspec.Struct):
            is_enum = isinstance(value, msgspec.inspect.EnumType)
            return {name: described(one) for name, one in msgspec.structs.asdict(value).items() if name != "cls"} | {
                "is": type(value).__name__,
                "values": [one.value for one in value.cls] if is_enum else None,
            }
        return list(map(described, value)) if isinstance(value, tuple) else repr(value)

    types = msgspec.inspect.multi_type_info([type(message) for message in (*MESSAGES, *INNER)])
    return sha256(json.dumps(described(types)).encode()).hexdigest()


def current_vectors():
    bodies = {f"body.{type(message).__name__}": codec.encode(message).hex() for message in (*MESSAGES, *INNER)}
    sealed = {f"envelope.{kind_of(message)}": seal(KEY, GENESIS, message).hex() for message in MESSAGES}
    gossip = {"gossip.two records": pack([bytes.fromhex(sealed[f"envelope.{kind}"]) for kind in PRESENCE]).hex()}
    return bodies | sealed | gossip | {"receipt": json.dumps(receipt(), sort_keys=True)}
