"""The test vectors of each protocol version: what today's code encodes, and what was recorded."""

import json
from hashlib import sha256
from pathlib import Path

import msgspec

from cyxnode.protocol.envelope import codec
from cyxnode.protocol.envelope.envelope import PROTOCOL_VERSION, kind_of, seal, wire_name
from cyxnode.protocol.envelope.gossip import pack
from cyxnode.protocol.messages.trade import Reason
from cyxnode.protocol.tree import Part
from fuzz.sample_receipt import receipt
from support.network.sample_messages import GENESIS, INNER, KEY, MESSAGES

TESTS = Path(__file__).parents[2]
PRESENCE = ("Capability", "Heartbeat")
ADDITIONS_PATH = TESTS / "vectors" / "additions.json"
"""The vectors of kinds that were added to a released protocol version, under protocol ids that its release lacks."""
ADDED_FIELDS = {
    ("ApprovedClaim", "acceptance"),
    ("ShowRequest", "offset"),
    ("HubModel", "gguf"),
    ("LoraAdapter", "nf4_experts"),
    *(("InferTask", name) for name in ("tools", "tool_choice", "single_call", "date", "effort", "tokenized")),
    *(("Turn", name) for name in ("reasoning", "calls", "call_id", "name", "images")),
    *(("Piece", name) for name in ("reasoning", "calls", "status", "input_counts", "cpu_notice")),
    ("Prompt", "wants_counts"),
    *(("ModelOffer", name) for name in ("image_tokens", "thinking", "engine")),
}
"""Optional fields that were added to a released protocol version. Nodes of its release are never sent them."""
_PLAIN_TEXT = {"max_length": 64 * 1024}
RELEASED_BOUNDS = {
    ("InferTask", "prompts"): {"item_type": msgspec.inspect.StrType(**_PLAIN_TEXT)},
    ("InferTask", "system"): _PLAIN_TEXT,
    ("InferTask", "begun"): _PLAIN_TEXT,
    ("InferTask", "turns"): {"max_length": 512},
    ("InferTask", "num_predict"): {"le": 4_096},
    ("Turn", "role"): {"values": ("assistant", "system", "user")},
    ("Turn", "text"): _PLAIN_TEXT,
    ("Penalties", "window"): {"le": 65_536},
    ("Prompt", "reply"): _PLAIN_TEXT,
    ("Piece", "sequence"): {"lt": 2 * 4_096},
    ("Answered", "prompt_tokens"): {"le": 64 * 65_536},
    ("Answered", "generated_tokens"): {"le": 4_096},
    ("ModelOffer", "context_length"): {"le": 65_536},
}
"""The bounds that have been widened since the release. Its nodes are no longer traded with."""


SCRIPT_VALUES = {"script", Reason.CONSENT}
"""The allowed values that script jobs have added. They travel only in their own pool, which no older node joins."""


def vectors_path(version):
    return TESTS / "vectors" / f"protocol-{version}.json"


def recorded_vectors(version):
    return json.loads(vectors_path(version).read_text())


def all_recorded_vectors():
    """Return the vectors of the current protocol version, with its additions."""
    return json.loads(ADDITIONS_PATH.read_text()) | recorded_vectors(PROTOCOL_VERSION)


def released_vectors():
    """The sha256 of the vectors file of each protocol version that a release speaks."""
    releases = [json.loads(path.read_text()) for path in TESTS.glob("releases/*/release.json")]
    return {one["protocol_version"]: one["vectors_sha256"] for one in releases}


def message_types_digest():
    """Hash the types, bounds, allowed values and defaults of all messages, without the additions."""

    def as_released(kind, field):
        bounds = RELEASED_BOUNDS.get((kind.__name__, field.name), {})
        return msgspec.structs.replace(field, type=msgspec.structs.replace(field.type, **bounds))

    def without_scripts(values):
        return [value for value in values if value not in SCRIPT_VALUES]

    def described(value):
        if isinstance(value, msgspec.inspect.StructType):
            fields = tuple(
                as_released(value.cls, field)
                for field in value.fields
                if (value.cls.__name__, field.name) not in ADDED_FIELDS
            )
            value = msgspec.structs.replace(value, fields=fields)
        if isinstance(value, msgspec.inspect.EnumType) and value.cls is Part:  # Releases list its values as a Literal.
            value = msgspec.inspect.LiteralType(tuple(sorted(part.value for part in Part)))
        if isinstance(value, msgspec.inspect.LiteralType):
            value = msgspec.structs.replace(value, values=tuple(without_scripts(value.values)))
        if isinstance(value, msgspec.Struct):
            is_enum = isinstance(value, msgspec.inspect.EnumType)
            return {name: described(one) for name, one in msgspec.structs.asdict(value).items() if name != "cls"} | {
                "is": type(value).__name__,
                "values": [one.value for one in without_scripts(value.cls)] if is_enum else None,
            }
        return list(map(described, value)) if isinstance(value, tuple) else repr(value)

    vectors = recorded_vectors(PROTOCOL_VERSION)
    kinds = [kind for kind in map(type, (*MESSAGES, *INNER)) if f"body.{wire_name(kind)}" in vectors]
    types = msgspec.inspect.multi_type_info(kinds)
    return sha256(json.dumps(described(types)).encode()).hexdigest()


def current_vectors():
    bodies = {f"body.{wire_name(type(message))}": codec.encode(message).hex() for message in (*MESSAGES, *INNER)}
    sealed = {f"envelope.{kind_of(message)}": seal(KEY, GENESIS, message).hex() for message in MESSAGES}
    gossip = {"gossip.two records": pack([bytes.fromhex(sealed[f"envelope.{kind}"]) for kind in PRESENCE]).hex()}
    return bodies | sealed | gossip | {"receipt": json.dumps(receipt(), sort_keys=True)}
