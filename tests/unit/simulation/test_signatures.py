"""The simulator's record of signatures accepts exactly what ed25519 accepts."""

from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.simulation.world.signatures import RecordedKeyPair, SignatureRecord


def test_a_recorded_signature_is_valid_only_for_its_signer_and_message():
    record = SignatureRecord()
    key = RecordedKeyPair(b"a" * 32, record)
    other_key = RecordedKeyPair(b"b" * 32, record)
    signature = key.sign(b"bid")
    other_key.sign(b"bid")
    assert signature == key.sign(b"bid") == KeyPair(b"a" * 32).sign(b"bid")
    assert record.verify(key.node_id, b"bid", signature)
    assert not record.verify(other_key.node_id, b"bid", signature)
    assert not record.verify(key.node_id, b"award", signature)
    assert not record.verify(key.node_id, b"bid", bytes([signature[0] ^ 1]) + signature[1:])


def test_a_signature_that_was_not_recorded_is_verified():
    key = KeyPair(b"c" * 32)
    assert SignatureRecord().verify(key.node_id, b"bid", key.sign(b"bid"))
