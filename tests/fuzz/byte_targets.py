"""Fuzz targets for the decoders that take a whole untrusted byte string. See targets.py."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable
from contextlib import ExitStack, nullcontext
from functools import partial
from typing import Any
from unittest import mock

from cyxnode.bootstrap import seed_list
from cyxnode.bootstrap.dns_seeds import resolve_dnsaddr
from cyxnode.bootstrap.seed_list import SeedList, open_seed_list
from cyxnode.client.network.invite import parse_invite
from cyxnode.executor.data.tensors import BadTensors, read_tensors
from cyxnode.executor.program.check import read_program
from cyxnode.executor.program.ranges import input_ranges
from cyxnode.ledger.client.past_transaction import decode_transaction
from cyxnode.ledger.contracts.layout import decode_config, decode_contract, decode_purse, decode_registry
from cyxnode.ledger.runtime.precompile import statements_in
from cyxnode.ledger.runtime.sysvars import find_slot_hash
from cyxnode.p2p.addresses import parse_address
from cyxnode.p2p.gossip.rates import weight
from cyxnode.p2p.limits.discovery import SEED_LOOKUPS_MAX, SEED_RECORDS_MAX, SEEDS_MAX
from cyxnode.p2p.streams.frame_cutter import FrameCutter, Signal, framed
from cyxnode.protocol.contract.accounts import Config, Waits
from cyxnode.protocol.envelope import codec
from cyxnode.protocol.envelope.envelope import KINDS, Envelope, open_any
from cyxnode.protocol.envelope.gossip import (
    PRESENCE_KINDS,
    STATUS_KINDS,
    TRADE_KINDS,
    check_gossip,
    claimed_sender,
    pack,
)
from cyxnode.protocol.errors import ChainUnreachable, LocalError, RemoteError, TransientError
from cyxnode.protocol.evidence import receipt as receipts
from cyxnode.protocol.evidence.frozen import receipt2, receipt5, receipt6, receipt8
from cyxnode.protocol.evidence.verdict import assess
from cyxnode.protocol.limits.shared import ADDRESS_MAX_CHARS, FRAME_MAX_BYTES, RESPONSE_MAX_BYTES
from cyxnode.protocol.members.enrolment import decode_change, decode_request, decode_response
from cyxnode.protocol.order import ConversationOrder, TrainOrder, decode_order, encode_order
from cyxnode.protocol.ports.transport import GossipVerdict
from cyxnode.protocol.tree import Tree, check_proof
from cyxnode.protocol.units import MicroCyx
from support.network.sample_messages import GENESIS, INNER, KEY, NOW_MS

DECODED = [*KINDS.values(), *(type(message) for message in INNER)]
NOW_S = NOW_MS // 1000
CONFIG = Config(mint=bytes(32), treasury=KEY.node_id, genesis=GENESIS, place_stake=MicroCyx(1), waits=Waits())


def refused(decode: Callable[[], Any], *errors: type[Exception]) -> Any:
    """Return the result of `decode`, or None if it raises one of `errors`, whose message must be short."""
    try:
        return decode()
    except errors as error:
        assert len(str(error)) < 1_000, "an error must not carry the stranger's bytes along"
        return None


def message(data: bytes) -> None:
    """The first byte selects a message kind. The rest is refused, or decodes and encodes back to the same bytes."""
    kind = DECODED[data[0] % len(DECODED)] if data else DECODED[0]
    rest = data[1:]
    decoded = refused(lambda: codec.decode(rest, kind, max_bytes=RESPONSE_MAX_BYTES), RemoteError)
    assert decoded is None or codec.encode(decoded) == rest


def envelope(data: bytes) -> None:
    """An envelope is refused, or encodes back to the same bytes."""
    decoded = refused(lambda: open_any(data, GENESIS), RemoteError)
    if decoded is not None:
        parsed = codec.decode(data, Envelope, max_bytes=RESPONSE_MAX_BYTES)
        assert decoded.raw == data and codec.encode(parsed) == data and codec.encode(decoded.message) == parsed.body


def bundle(data: bytes) -> None:
    """Gossip validation never raises, and an accepted bundle encodes back to the same bytes."""
    sender = claimed_sender(data)
    for kinds in (TRADE_KINDS, PRESENCE_KINDS, STATUS_KINDS):
        verdict, opened, reason = check_gossip(data, GENESIS, kinds, NOW_MS)
        assert (verdict is GossipVerdict.ACCEPT) == bool(opened) == (reason == "")
        assert not opened or pack([one.raw for one in opened]) == data
        assert all(signed.sender == sender for signed in opened)
    assert weight(data) >= 1


def _cut(data: bytes, size: int) -> tuple[list[bytes | Signal], int, bool]:
    """Feed `size` bytes at a time. Return the frames, the count of leftover bytes, and whether the stream was
    refused.
    """
    cutter = FrameCutter()
    decoded = list[bytes | Signal]()
    for start in range(0, len(data), size):
        cutter.add(data[start : start + size])
        try:
            decoded.extend(iter(cutter.take, None))
        except RemoteError:
            return decoded, len(cutter), True
        assert len(cutter) <= FRAME_MAX_BYTES + 4
    return decoded, len(cutter), False


def frames(data: bytes) -> None:
    """Frames do not depend on the read size, which the first byte selects, and encode back to the same bytes."""
    size = data[0] + 1 if data else 1
    data = data[1:]
    decoded, leftover_bytes, given_up = _cut(data, size)
    whole, whole_left, whole_given_up = _cut(data, max(1, len(data)))
    assert decoded == whole and given_up == whole_given_up
    reencoded = b"".join(one.value if isinstance(one, Signal) else framed(one) for one in decoded)
    assert data.startswith(reencoded)
    assert given_up or (leftover_bytes == whole_left == len(data) - len(reencoded))


def seeds(data: bytes) -> None:
    """A seed list is refused or has a bounded number of addresses. An odd first byte disables the signature check."""
    odd = bool(data) and data[0] % 2 == 1
    raw = data[1:]
    with mock.patch.object(seed_list, "verify", lambda *_: True) if odd else nullcontext():
        decoded = refused(lambda: open_seed_list(raw, KEY.node_id, NOW_S), LocalError)
    assert decoded is None or (isinstance(decoded, SeedList) and 0 < len(decoded.addresses) <= SEEDS_MAX)


def enrolment(data: bytes) -> None:
    """A message about enrolment or removal is refused, or encodes to exactly the same bytes."""
    for decode in (decode_request, decode_response, decode_change):
        decoded = refused(partial(decode, data), RemoteError)
        assert decoded is None or codec.encode(decoded) == data


def invite(data: bytes) -> None:
    """An invite, which an untrusted peer can present as its credential, is parsed or raises LocalError."""
    parsed = refused(lambda: parse_invite(data, "the invite"), LocalError)
    assert parsed is None or parsed.name.isprintable()


def dns(data: bytes) -> None:
    """Resolve DNS seeds, with the input's lines as the TXT records of every name.

    Resolution must stay within its limits, and end with addresses or an error.
    """
    records = data.decode(errors="replace").split("\n")
    queries = list[str]()

    def resolver(host: str) -> Iterable[str]:
        queries.append(host)
        if len(queries) % 7 == 6:
            raise TransientError("nobody answers")
        return [one.replace("*", str(len(queries))) for one in records]

    addresses = refused(lambda: resolve_dnsaddr("/dnsaddr/seeds.example.org", resolver), LocalError, TransientError)
    assert len(queries) <= SEED_LOOKUPS_MAX and len(set(queries)) == len(queries)
    for one in addresses or ():
        assert len(parse_address(one).node) == 32
    assert len(addresses or ()) <= min(SEEDS_MAX, SEED_LOOKUPS_MAX * SEED_RECORDS_MAX)


def address(data: bytes) -> None:
    """An address raises LocalError, or round-trips through its text form."""
    text = data.decode(errors="surrogateescape")
    decoded = refused(lambda: parse_address(text), LocalError)
    if decoded is not None:
        assert len(text) <= ADDRESS_MAX_CHARS and parse_address(str(decoded)) == decoded and 0 < decoded.port < 65536


def receipt(data: bytes) -> None:
    """A receipt verifies or raises LocalError. An odd first byte disables the digest and signature checks."""
    odd = bool(data) and data[0] % 2 == 1
    raw = data[1:]
    decoded = refused(lambda: receipts.load_receipt(raw), LocalError)
    if decoded is not None:
        with ExitStack() as patches:
            if odd:
                patches.enter_context(mock.patch.object(receipt2.ReceiptFormat, "_check_digests", lambda *_: None))
                for verifier in (receipt2, receipt5, receipt6, receipt8):
                    patches.enter_context(mock.patch.object(verifier, "verify", lambda *_: True))
            if refused(lambda: receipts.verify_receipt(decoded), LocalError):
                refused(lambda: assess(decoded), LocalError)


def order(data: bytes) -> None:
    """An order is refused, or encodes back to the same bytes and has consistent blobs and units."""
    decoded = refused(lambda: decode_order(data), RemoteError)
    if decoded is not None:
        assert encode_order(decoded) == data and all(isinstance(cid, str) for cid in decoded.blobs)
        if not isinstance(decoded, ConversationOrder):
            assert decoded.units >= 1
        if isinstance(decoded, TrainOrder):
            assert decoded.before < decoded.before + decoded.units == decoded.steps


LEAVES = tuple(bytes([number]) * 32 for number in range(9))


def proof(data: bytes) -> None:
    """A Merkle proof is accepted exactly if it is correct.

    The first two bytes select the leaf count and the index. The rest are the leaf and its sibling hashes.
    """
    count, index = (data[0] % len(LEAVES) + 1, data[1] - 1) if len(data) > 1 else (1, 0)
    leaf, *partners = (data[at : at + 32] for at in range(2, max(3, len(data)), 32))
    tree = Tree(LEAVES[:count])
    is_accepted = refused(lambda: check_proof(tree.root, count, index, leaf, partners) is None, RemoteError)
    is_valid = 0 <= index < count and leaf == LEAVES[index] and tuple(partners) == tree.proof(index)
    assert bool(is_accepted) == is_valid


def program(data: bytes) -> None:
    """A captured graph is refused, or has valid cost estimates and ranges only for its own inputs."""
    decoded = refused(lambda: read_program(data), LocalError)
    for one in (decoded.training, decoded.evaluation) if decoded is not None else ():
        assert one.rows > 0 and one.operations >= 0 and one.activation_bytes >= 0
        assert set(input_ranges(decoded.document, one.graph)) <= {graph_input.name for graph_input in one.graph.inputs}


def tensors(data: bytes) -> None:
    """A tensor blob is refused, or its tensors together are no larger than the blob."""
    decoded = refused(lambda: read_tensors(data), BadTensors)
    if decoded is not None:
        assert sum(one.nbytes for one in decoded.values()) <= len(data)


def accounts(data: bytes) -> None:
    """The decoders of accounts, slot hashes and precompile data raise only their documented errors."""
    for decode in (decode_config, decode_registry, decode_contract, statements_in):
        refused(lambda decode=decode: decode(data), RemoteError)
    refused(lambda: decode_purse(data, CONFIG, slot=5, lamports=0), RemoteError)
    refused(lambda: find_slot_hash(data, 5), ChainUnreachable)


def transaction(data: bytes) -> None:
    """A transaction response, given as `{"signature": …, "answer": …}`, decodes or raises RemoteError."""
    try:
        document = json.loads(data)
    except (ValueError, RecursionError):
        return
    if isinstance(document, dict) and isinstance(document.get("answer"), dict):
        refused(lambda: decode_transaction(str(document.get("signature")), document["answer"]), RemoteError)
