"""What bytes of strangers must never do, for each decoder that takes them whole. See targets.py."""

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
from cyxnode.protocol.evidence.frozen import receipt2, receipt5, receipt6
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
    """What `decode` gives, or None when it raised one of the documented errors, with a text that fits a log."""
    try:
        return decode()
    except errors as error:
        assert len(str(error)) < 1_000, "an error must not carry the stranger's bytes along"
        return None


def message(data: bytes) -> None:
    """The first byte names a kind; what decodes as it has exactly these bytes."""
    kind, rest = DECODED[data[0] % len(DECODED)] if data else DECODED[0], data[1:]
    found = refused(lambda: codec.decode(rest, kind, max_bytes=RESPONSE_MAX_BYTES), RemoteError)
    assert found is None or codec.encode(found) == rest


def envelope(data: bytes) -> None:
    """Opens as itself or not at all."""
    found = refused(lambda: open_any(data, GENESIS), RemoteError)
    if found is not None:
        parsed = codec.decode(data, Envelope, max_bytes=RESPONSE_MAX_BYTES)
        assert found.raw == data and codec.encode(parsed) == data and codec.encode(found.message) == parsed.body


def bundle(data: bytes) -> None:
    """Gossip is judged without an error, whatever it is, and what is accepted has exactly these bytes."""
    sender = claimed_sender(data)
    for kinds in (TRADE_KINDS, PRESENCE_KINDS, STATUS_KINDS):
        verdict, opened, reason = check_gossip(data, GENESIS, kinds, NOW_MS)
        assert (verdict is GossipVerdict.ACCEPT) == bool(opened) == (reason == "")
        assert not opened or pack([one.raw for one in opened]) == data
        assert all(signed.sender == sender for signed in opened)
    assert weight(data) >= 1


def _cut(data: bytes, size: int) -> tuple[list[bytes | Signal], int, bool]:
    """(What was cut, bytes left over, whether the stream was given up), fed `size` bytes at a time."""
    cutter, found = FrameCutter(), list[bytes | Signal]()
    for start in range(0, len(data), size):
        cutter.add(data[start : start + size])
        try:
            found.extend(iter(cutter.take, None))
        except RemoteError:
            return found, len(cutter), True
        assert len(cutter) <= FRAME_MAX_BYTES + 4
    return found, len(cutter), False


def frames(data: bytes) -> None:
    """The first byte says how the stream is split, which changes nothing; what is taken has the bytes it had."""
    size, data = (data[0] + 1 if data else 1), data[1:]
    found, left, given_up = _cut(data, size)
    whole, whole_left, whole_given_up = _cut(data, max(1, len(data)))
    assert found == whole and given_up == whole_given_up
    again = b"".join(one.value if isinstance(one, Signal) else framed(one) for one in found)
    assert data.startswith(again)
    assert given_up or (left == whole_left == len(data) - len(again))


def seeds(data: bytes) -> None:
    """A list is opened only as its publisher wrote it; after an odd first byte signatures count as right, so that what
    lies behind them is reached as well."""
    odd, raw = bool(data) and data[0] % 2 == 1, data[1:]
    with mock.patch.object(seed_list, "verify", lambda *_: True) if odd else nullcontext():
        found = refused(lambda: open_seed_list(raw, KEY.node_id, NOW_S), LocalError)
    assert found is None or (isinstance(found, SeedList) and 0 < len(found.addresses) <= SEEDS_MAX)


def enrolment(data: bytes) -> None:
    """A message about enrolment or removal is refused, or encodes to exactly the same bytes."""
    for decode in (decode_request, decode_response, decode_change):
        decoded = refused(partial(decode, data), RemoteError)
        assert decoded is None or codec.encode(decoded) == data


def invite(data: bytes) -> None:
    """An invite, which a stranger can present as its credential, is parsed or raises LocalError."""
    parsed = refused(lambda: parse_invite(data, "the invite"), LocalError)
    assert parsed is None or parsed.name.isprintable()


def dns(data: bytes) -> None:
    """Lines are the TXT records of every name there is: the search ends, within bounds, in addresses or an error."""
    records, asked = data.decode(errors="replace").split("\n"), list[str]()

    def resolver(host: str) -> Iterable[str]:
        asked.append(host)
        if len(asked) % 7 == 6:
            raise TransientError("nobody answers")
        return [one.replace("*", str(len(asked))) for one in records]

    found = refused(lambda: resolve_dnsaddr("/dnsaddr/seeds.example.org", resolver), LocalError, TransientError)
    assert len(asked) <= SEED_LOOKUPS_MAX and len(set(asked)) == len(asked)
    for one in found or ():
        assert len(parse_address(one).node) == 32
    assert len(found or ()) <= min(SEEDS_MAX, SEED_LOOKUPS_MAX * SEED_RECORDS_MAX)


def address(data: bytes) -> None:
    """An address, or LocalError; written out, it reads as itself."""
    text = data.decode(errors="surrogateescape")
    found = refused(lambda: parse_address(text), LocalError)
    if found is not None:
        assert len(text) <= ADDRESS_MAX_CHARS and parse_address(str(found)) == found and 0 < found.port < 65536


def receipt(data: bytes) -> None:
    """A stranger's receipt says which of its fields does not hold; after an odd first byte its digests and the
    signatures of jurors and buyer count as right, so that what lies behind them is reached as well."""
    odd, raw = bool(data) and data[0] % 2 == 1, data[1:]
    found = refused(lambda: receipts.load_receipt(raw), LocalError)
    if found is not None:
        with ExitStack() as believed:
            if odd:
                believed.enter_context(mock.patch.object(receipt2.ReceiptFormat, "_check_digests", lambda *_: None))
                for verifier in (receipt2, receipt5, receipt6):
                    believed.enter_context(mock.patch.object(verifier, "verify", lambda *_: True))
            if refused(lambda: receipts.verify_receipt(found), LocalError):
                refused(lambda: assess(found), LocalError)


def order(data: bytes) -> None:
    """What a buyer orders: exactly these bytes, and all that is asked of it before it is computed has an answer."""
    found = refused(lambda: decode_order(data), RemoteError)
    if found is not None:
        assert encode_order(found) == data and all(isinstance(cid, str) for cid in found.blobs)
        if not isinstance(found, ConversationOrder):
            assert found.units >= 1
        if isinstance(found, TrainOrder):
            assert found.before < found.before + found.units == found.steps


LEAVES = tuple(bytes([number]) * 32 for number in range(9))


def proof(data: bytes) -> None:
    """The first bytes say how many leaves there are and which is shown; the others are the leaf and its partners. They
    are believed if they are in the tree at this place, and only then."""
    count, index = (data[0] % len(LEAVES) + 1, data[1] - 1) if len(data) > 1 else (1, 0)
    leaf, *partners = (data[at : at + 32] for at in range(2, max(3, len(data)), 32))
    tree = Tree(LEAVES[:count])
    held = refused(lambda: check_proof(tree.root, count, index, leaf, partners) is None, RemoteError)
    right = 0 <= index < count and leaf == LEAVES[index] and tuple(partners) == tree.proof(index)
    assert bool(held) == right


def program(data: bytes) -> None:
    """A stranger's training: what can be read has a price, and says what its inputs may hold."""
    found = refused(lambda: read_program(data), LocalError)
    for one in (found.training, found.evaluation) if found is not None else ():
        assert one.rows > 0 and one.operations >= 0 and one.activation_bytes >= 0
        assert set(input_ranges(found.document, one.graph)) <= {held.name for held in one.graph.inputs}


def tensors(data: bytes) -> None:
    """A blob of tensors: views of its bytes, all of them and none twice."""
    found = refused(lambda: read_tensors(data), BadTensors)
    if found is not None:
        assert sum(one.nbytes for one in found.values()) <= len(data)


def accounts(data: bytes) -> None:
    """What an RPC server says an account holds, what slots' hashes are, and a precompile's data."""
    for decode in (decode_config, decode_registry, decode_contract, statements_in):
        refused(lambda decode=decode: decode(data), RemoteError)
    refused(lambda: decode_purse(data, CONFIG, slot=5, lamports=0), RemoteError)
    refused(lambda: find_slot_hash(data, 5), ChainUnreachable)


def transaction(data: bytes) -> None:
    """What an RPC server says a transaction was: `{"signature": …, "answer": …}`."""
    try:
        asked = json.loads(data)
    except (ValueError, RecursionError):
        return
    if isinstance(asked, dict) and isinstance(asked.get("answer"), dict):
        refused(lambda: decode_transaction(str(asked.get("signature")), asked["answer"]), RemoteError)
