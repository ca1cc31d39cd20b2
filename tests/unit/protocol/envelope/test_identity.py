"""A key's secret is never printed, and verification returns False for any invalid signature."""

from __future__ import annotations

import pytest

from cyxnode.protocol.envelope.identity import KeyPair, verify

KEY = KeyPair(bytes(range(32)))


def test_the_secret_never_prints() -> None:
    text = repr(KEY) + str(KEY)
    assert KEY.seed.hex() not in text
    assert repr(KEY.seed) not in text


@pytest.mark.parametrize(
    ("signer", "signature"),
    [
        (KEY.node_id, bytes(64)),
        (KEY.node_id, b""),
        (KEY.node_id, bytes(63)),
        (bytes(32), KEY.sign(b"message")),
        (b"", KEY.sign(b"message")),
        (KEY.node_id[:31], KEY.sign(b"message")),
        (KeyPair(bytes(32)).node_id, KEY.sign(b"message")),
        (KEY.node_id, KEY.sign(b"massage")),
    ],
)
def test_verify_returns_false_for_invalid_input(signer: bytes, signature: bytes) -> None:
    assert verify(signer, b"message", signature) is False


def test_a_malleated_signature_is_rejected() -> None:
    order = 2**252 + 27742317777372353535851937790883648493
    signature = KEY.sign(b"message")
    shifted = int.from_bytes(signature[32:], "little") + order
    assert not verify(KEY.node_id, b"message", signature[:32] + shifted.to_bytes(32, "little"))
