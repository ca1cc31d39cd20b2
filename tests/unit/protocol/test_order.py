"""Orders: their encoding, their validation and their number of units."""

from __future__ import annotations

import msgspec
import pytest
from msgspec.structs import replace

from cyxnode.protocol.envelope import codec
from cyxnode.protocol.errors import RemoteError
from cyxnode.protocol.inference import InferTask
from cyxnode.protocol.limits.compute import STEPS_MAX
from cyxnode.protocol.limits.shared import SPEC_MAX_BYTES
from cyxnode.protocol.order import (
    AnswerOrder,
    AnyOrder,
    ConversationOrder,
    PredictOrder,
    TrainOrder,
    decode_order,
    encode_order,
    order_hash,
)

CID = "bafkreie" + "a" * 51
FIELDS: dict[str, object] = {
    "program": CID,
    "train": CID,
    "first_state": CID,
    "optimizer": "adamw",
    "learning_rate_nano": 1_000,
    "epochs": 2,
    "steps": 100,
    "seed": 7,
    "secret": b"s" * 32,
}


def order(**changes: object) -> TrainOrder:
    """Build through the validator, as a decoder does."""
    return msgspec.convert(FIELDS | changes, TrainOrder, builtin_types=(bytes,))


def test_units_count_the_remaining_steps_or_batches() -> None:
    resumed_order = order(steps=20, first_step=5)
    assert (resumed_order.units, resumed_order.before) == (15, 5)
    assert PREDICTION_ORDER.units == 5
    with pytest.raises(ValueError, match="there are 9 batches"):
        replace(PREDICTION_ORDER, first_batch=9)


def test_an_order_round_trips_and_its_hash_depends_on_its_content() -> None:
    encoded = encode_order(order())
    assert codec.decode(encoded, TrainOrder, max_bytes=SPEC_MAX_BYTES) == order()
    assert order_hash(encoded) != order_hash(encode_order(order(seed=8)))


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("program", CID + "\n"),
        ("train", "no cid"),
        ("validation", 7),
        ("first_state", None),
        ("optimizer", "lion"),
        ("schedule", "triangular"),
        ("learning_rate_nano", 0),
        ("weight_decay_micro", -1),
        ("beta1_micro", 1_000_000),
        ("beta2_micro", 0),
        ("clip_micro", -1),
        ("accumulation", 0),
        ("epochs", 0),
        ("steps", STEPS_MAX + 1),
        ("first_step", 100),
        ("seed", -1),
        ("secret", b"short"),
        ("mixed_precision", "float32"),
        ("mixed_precision", None),
        ("unknown", 1),
    ],
)
def test_an_invalid_order_field_is_refused(field: str, value: object) -> None:
    with pytest.raises(msgspec.ValidationError):
        order(**{field: value})


INFERENCE_ORDER = AnswerOrder(model=b"m" * 32, task=InferTask(prompts=("Hello", "Good day")), secret=b"s" * 32)
PREDICTION_ORDER = PredictOrder(program=CID, data=CID, batches=9, first_batch=4, first_outputs=CID, secret=b"s" * 32)
CONVERSATION_ORDER = ConversationOrder(model=b"m" * 32, secret=b"s" * 32)


@pytest.mark.parametrize("sent", [order(), PREDICTION_ORDER, INFERENCE_ORDER, CONVERSATION_ORDER])
def test_decoding_recovers_the_kind_of_order(sent: AnyOrder) -> None:
    assert decode_order(encode_order(sent)) == sent


@pytest.mark.parametrize("plain", [order(), PREDICTION_ORDER])
def test_only_a_bf16_order_names_its_precision(plain: TrainOrder | PredictOrder) -> None:
    mixed = decode_order(encode_order(replace(plain, mixed_precision="bf16")))
    assert (plain.precision, mixed.precision) == ("float32", "bf16")
    assert b"precision" not in encode_order(plain)


def test_conversation_units_weight_output_tokens_four_times() -> None:
    assert CONVERSATION_ORDER.units_of(10, 3) == 22
    assert INFERENCE_ORDER.units == 2


@pytest.mark.parametrize(
    "encoded",
    [
        b"",
        b"\xff" * 9,
        encode_order(INFERENCE_ORDER) + b"\0",
        encode_order(INFERENCE_ORDER).replace(b"answers", b"answerz"),
        encode_order(INFERENCE_ORDER).replace(b"Hello", b"He\xffo!"),
        msgspec.msgpack.encode({"model": b"m" * 32, "kind": "conversation", "secret": b"s" * 32}),
        encode_order(AnswerOrder(model=bytes(32), task=InferTask(prompts=("x" * SPEC_MAX_BYTES,)), secret=bytes(32))),
    ],
)
def test_malformed_bytes_are_refused_as_an_order(encoded: bytes) -> None:
    with pytest.raises(RemoteError):
        decode_order(encoded)
