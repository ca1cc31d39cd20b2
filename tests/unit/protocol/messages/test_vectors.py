"""The bytes of every message, frozen, sealed in an envelope and alone: a changed byte is a fork of the network.

A failure lists the kinds whose bytes changed. `python scripts/write_vectors.py` rewrites the vectors of a protocol
version that is not released yet; those of a released version are pinned by their hash (docs/internals/releases.md).
"""

from __future__ import annotations

from hashlib import sha256

import pytest

from cyxnode.protocol.envelope import codec
from cyxnode.protocol.envelope.envelope import KINDS, PROTOCOL_VERSION, kind_of, open_as
from cyxnode.protocol.envelope.gossip import PRESENCE_KINDS, check_gossip
from cyxnode.protocol.evidence.receipt import load_receipt, verify_receipt
from cyxnode.protocol.limits.shared import RESPONSE_MAX_BYTES
from cyxnode.protocol.messages.deal import ClaimFile
from cyxnode.protocol.messages.fields import Message
from cyxnode.protocol.ports.transport import GossipVerdict
from support.network.protocol_vectors import (
    PRESENCE,
    current_vectors,
    recorded_vectors,
    released_vectors,
    vectors_path,
)
from support.network.sample_messages import GENESIS, INNER, KEY, MESSAGES, NOW_MS

VECTORS = recorded_vectors(PROTOCOL_VERSION)


def test_no_byte_of_any_message_has_changed() -> None:
    released = PROTOCOL_VERSION in released_vectors()
    fix = f"{'raise PROTOCOL_VERSION, then ' if released else ''}run python scripts/write_vectors.py"
    assert current_vectors() == VECTORS, fix


def test_the_vectors_of_released_versions_are_never_rewritten() -> None:
    pinned = released_vectors()
    assert 1 in pinned
    assert {version: sha256(vectors_path(version).read_bytes()).hexdigest() for version in pinned} == pinned


@pytest.mark.parametrize("version", range(1, PROTOCOL_VERSION + 1))
def test_what_an_open_contract_has_stored_is_still_read(version: int) -> None:
    """The chain holds the hash of a claim file."""
    vectors = recorded_vectors(version)
    claim = codec.decode(bytes.fromhex(vectors["body.ClaimFile"]), ClaimFile, max_bytes=RESPONSE_MAX_BYTES)
    assert claim.charged == 1_000


@pytest.mark.parametrize("version", range(2, PROTOCOL_VERSION + 1))
def test_the_recorded_receipt_of_each_version_verifies(version: int) -> None:
    lines = verify_receipt(load_receipt(recorded_vectors(version)["receipt"].encode()))
    assert any(line.startswith("3 jurors signed") for line in lines)


def test_every_kind_is_frozen() -> None:
    assert {type(message) for message in MESSAGES} == set(KINDS.values())


@pytest.mark.parametrize("message", [*MESSAGES, *INNER], ids=lambda message: type(message).__name__)
def test_frozen_bytes_still_mean_the_same(message: Message) -> None:
    frozen = bytes.fromhex(VECTORS[f"body.{type(message).__name__}"])
    assert codec.decode(frozen, type(message), max_bytes=RESPONSE_MAX_BYTES) == message


@pytest.mark.parametrize("message", MESSAGES, ids=kind_of)
def test_frozen_envelopes_still_open(message: Message) -> None:
    frozen = bytes.fromhex(VECTORS[f"envelope.{kind_of(message)}"])
    opened = open_as(frozen, GENESIS, type(message))
    assert (opened.sender, opened.message, opened.raw) == (KEY.node_id, message, frozen)


def test_a_frozen_gossip_message_still_opens() -> None:
    frozen = bytes.fromhex(VECTORS["gossip.two records"])
    verdict, opened, _ = check_gossip(frozen, GENESIS, PRESENCE_KINDS, NOW_MS)
    assert verdict is GossipVerdict.ACCEPT and [kind_of(one.message) for one in opened] == [*PRESENCE]
