"""Envelopes: nothing forged, altered, or replayed on another network, as another kind or sender, ever opens."""

from __future__ import annotations

import msgpack
import msgspec
import pytest

from cyxnode.protocol.envelope import codec
from cyxnode.protocol.envelope.envelope import (
    PROTOCOL_VERSION,
    Envelope,
    envelope_message,
    kind_of,
    open_any,
    open_as,
    seal,
)
from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.errors import RemoteError
from cyxnode.protocol.messages.deal import AcceptAnswer, Cancel, ClaimFile, JurorKeepalive
from cyxnode.protocol.messages.fields import Message
from support.network.sample_messages import GENESIS, INNER, JOB, KEY, MESSAGES, run

CANCEL = Cancel(job=JOB)
SEALED = seal(KEY, GENESIS, CANCEL)
OTHER = KeyPair(b"o" * 32)


def changed(**fields: object) -> bytes:
    """The sealed message with fields of its envelope replaced, still canonical."""
    return codec.encode(msgspec.structs.replace(msgspec.msgpack.decode(SEALED, type=Envelope), **fields))


def assert_refused(data: bytes, why: str, genesis: bytes = GENESIS) -> RemoteError:
    with pytest.raises(RemoteError, match=why) as caught:
        open_any(data, genesis)
    return caught.value


@pytest.mark.parametrize("message", MESSAGES, ids=kind_of)
def test_a_sealed_message_round_trips(message: Message) -> None:
    sealed = seal(KEY, GENESIS, message)
    opened = open_any(sealed, GENESIS)
    assert (opened.sender, opened.message, opened.raw) == (KEY.node_id, message, sealed)
    assert len(sealed) - len(codec.encode(message)) < 256


def test_an_envelope_of_another_network_is_refused() -> None:
    error = assert_refused(SEALED, "another network", genesis=b"x" * 32)
    assert error.peer == KEY.node_id


def test_the_signature_covers_the_kind() -> None:
    twin = JurorKeepalive(job=CANCEL.job)
    assert codec.encode(twin) == codec.encode(CANCEL)
    assert_refused(changed(kind="JurorKeepalive"), "signature is wrong")


def test_the_signature_covers_the_sender() -> None:
    assert_refused(changed(sender=OTHER.node_id), "signature is wrong")


def test_the_signature_covers_the_body() -> None:
    body = codec.encode(Cancel(job=run(8)))
    assert_refused(changed(body=body), "signature is wrong")


@pytest.mark.parametrize("signature", [bytes(64), OTHER.sign(b""), KEY.sign(codec.encode(CANCEL))])
def test_a_signature_over_other_data_is_refused(signature: bytes) -> None:
    assert_refused(changed(signature=signature), "signature is wrong")


def test_every_flipped_bit_is_noticed() -> None:
    for index in range(len(SEALED)):
        forged = bytearray(SEALED)
        forged[index] ^= 1 << index % 8
        assert_refused(bytes(forged), ".")


@pytest.mark.parametrize(
    ("fields", "why"),
    [
        ({"version": 0}, "version"),
        ({"version": 1}, "the signature is wrong"),
        ({"kind": "x" * 33}, "kind"),
        ({"kind": "Nonsense"}, "unknown kind 'Nonsense'"),
        ({"kind": "ClaimFile"}, "unknown kind 'ClaimFile'"),
        ({"kind": "Message"}, "unknown kind"),
        ({"kind": ""}, "unknown kind ''"),
        ({"sender": b"s" * 31}, "sender"),
        ({"signature": b"s" * 63}, "signature"),
        ({"body": b""}, "Cancel"),
        ({"body": b"\x80"}, "Cancel: .*job"),
    ],
)
def test_a_malformed_envelope_is_refused_with_its_cause(fields: dict[str, object], why: str) -> None:
    assert_refused(changed(**fields), why)


def test_a_validly_signed_invalid_message_is_refused() -> None:
    body = msgpack.packb({"job": JOB, "units": -1, "signature": run(1, 64)})
    signature = KEY.sign(envelope_message(GENESIS, "AcceptAnswer", body))
    sealed = codec.encode(Envelope(PROTOCOL_VERSION, "AcceptAnswer", KEY.node_id, body, signature))
    assert_refused(sealed, r"AcceptAnswer: .*\$\.units")


def test_open_as_refuses_another_kind() -> None:
    assert open_as(SEALED, GENESIS, Cancel).message == CANCEL
    with pytest.raises(RemoteError, match="expected AcceptAnswer, got Cancel") as caught:
        open_as(SEALED, GENESIS, AcceptAnswer)
    assert caught.value.peer == KEY.node_id


def test_the_size_is_bounded() -> None:
    assert open_any(SEALED, GENESIS, max_bytes=len(SEALED)).message == CANCEL
    with pytest.raises(RemoteError, match="at most"):
        open_any(SEALED, GENESIS, max_bytes=len(SEALED) - 1)


def test_an_inner_message_kind_cannot_be_sealed() -> None:
    file = next(message for message in INNER if isinstance(message, ClaimFile))
    with pytest.raises(TypeError, match="ClaimFile cannot be sent"):
        seal(KEY, GENESIS, file)
