"""The fuzz targets for decoders of untrusted bytes, with their seed inputs.

A target is a function of bytes that raises when an invariant is violated. A decoder must return a value or raise its
documented error, in time and memory proportional to its input. Where the encoding is canonical (messages, envelopes and
frames, but not JSON or gossip's protobuf), an accepted value must encode back to the input. `test_corpus.py` runs all
targets on the committed inputs, and `atheris_run.py` searches for new ones.
"""

from __future__ import annotations

from cyxnode.p2p.patches import quiet as libp2p_quiet  # noqa: F401 -- before anything of libp2p

# isort: split

import json
import struct
from collections.abc import Callable, Iterable
from dataclasses import dataclass

import msgspec
import numpy as np
from libp2p.pubsub.pb import rpc_pb2
from libp2p.stream_muxer.yamux import yamux

from cyxnode.bootstrap.seed_list import sign_seed_list
from cyxnode.executor.data.tensors import write_tensors
from cyxnode.executor.program.operations import operations
from cyxnode.ledger.contracts import layout
from cyxnode.p2p.host.reader import HEADER
from cyxnode.p2p.streams.frame_cutter import Signal, framed
from cyxnode.protocol.envelope import codec
from cyxnode.protocol.envelope.envelope import seal
from cyxnode.protocol.envelope.gossip import pack
from cyxnode.protocol.evidence.verification import FailedClaim
from cyxnode.protocol.inference import InferTask
from cyxnode.protocol.messages.deal import DataAnswer, DataRange, DataRequest, DataStatus
from cyxnode.protocol.order import AnswerOrder, ConversationOrder, TrainOrder, encode_order
from cyxnode.protocol.tree import Tree
from fuzz import byte_targets, conversation_targets, machine_targets, member_targets, queue_targets
from fuzz.sample_receipt import awarded, receipt
from support.network.gossip_world import TOPIC, frame, key, publishing, signed
from support.network.sample_messages import ADDRESS, CID, CLAIM_FILE, GENESIS, INNER, KEY, MESSAGES
from support.training.small_programs import line_document, packed, ruled_document

Target = Callable[[bytes], None]
END = Signal.END.value


@dataclass(frozen=True, slots=True)
class Fuzzed:
    """A fuzz target with its seed inputs and dictionary tokens."""

    run: Target
    seeds: tuple[bytes, ...] = ()
    words: tuple[bytes, ...] = ()


def _messages() -> Iterable[bytes]:
    for one in (*MESSAGES, *INNER):
        yield bytes([byte_targets.DECODED.index(type(one))]) + codec.encode(one)


def _bundles() -> Iterable[bytes]:
    sealed = [seal(KEY, GENESIS, one) for one in MESSAGES]
    yield from (pack([one]) for one in sealed)
    yield pack(sealed[:3])
    yield pack([])


def _gossip() -> Iterable[bytes]:
    control = rpc_pb2.RPC()
    control.control.graft.add(topicID=TOPIC)
    control.control.prune.add(topicID=TOPIC, backoff=2**40)
    control.control.ihave.add(topicID=TOPIC, messageIDs=[b"a", b"b"])
    control.control.iwant.add(messageIDs=[b"a", b"a"])
    control.control.idontwant.add(messageIDs=[b"a"])
    control.subscriptions.add(subscribe=True, topicid=TOPIC)
    yield b"\0" + publishing(signed(key(77), b"data", 1), signed(key(77), b"more", 2))
    yield b"\3" + publishing(signed(key(78), b"data", 1)) + frame(control)
    yield b"\1" + publishing(rpc_pb2.Message(topicIDs=[TOPIC, TOPIC], data=b"x", from_id=b"y", seqno=b"z"))


def _yamux() -> Iterable[bytes]:
    def one(kind: int, flags: int, stream: int, body: bytes = b"", length: int | None = None) -> bytes:
        return HEADER.pack(0, kind, flags, stream, len(body) if length is None else length) + body

    window = one(yamux.TYPE_WINDOW_UPDATE, 0, 2, length=1 << 17)
    yield b"\x05" + one(yamux.TYPE_DATA, 0, 1, b"data") + window + one(yamux.TYPE_DATA, 0, 3, b"sunk")
    yield b"\xff" + one(yamux.TYPE_PING, yamux.FLAG_SYN, 0, length=7) + one(yamux.TYPE_DATA, 0, 9, b"nobody's")
    yield b"\xff" + one(yamux.TYPE_DATA, yamux.FLAG_SYN, 4, b"opening") + one(yamux.TYPE_GO_AWAY, 0, 0, length=0)


def _rpc_answers() -> Iterable[bytes]:
    account = {
        "data": ["AAAA", "base64"],
        "executable": False,
        "lamports": 1,
        "owner": "1" * 32,
        "rentEpoch": 0,
        "space": 3,
    }
    about = {"context": {"slot": 7, "apiVersion": "2.0"}}
    keyed = [{"pubkey": "1" * 32, "account": account}]
    blockhash = {"blockhash": "1" * 32, "lastValidBlockHeight": 9}
    status = {"slot": 7, "confirmations": None, "err": None, "status": {"Ok": None}, "confirmationStatus": "finalized"}
    values: tuple[object, ...] = (
        about | {"value": account}, about | {"value": [account, None]}, keyed, about | {"value": account},
        "1" * 32, 890_880,
        about | {"value": blockhash}, about | {"value": True}, "1" * 64, about | {"value": [status]},
        [{"slot": 7, "prioritizationFee": 3}], [{"signature": "1" * 64, "slot": 7, "err": None, "blockTime": 1}],
        {"slot": 7, "transaction": ["AA==", "base64"], "meta": {"err": None, "fee": 5}},
    )  # fmt: skip
    for number, value in enumerate(values):
        yield bytes([number]) + json.dumps({"jsonrpc": "2.0", "id": 0, "result": value}).encode()
    refusals = ((-32002, {"err": {"InstructionError": [0, {"Custom": 1}]}, "logs": ["a"]}), (-32005, None), (-1, "x"))
    for code, data in refusals:
        yield (
            b"\x08"
            + json.dumps({"jsonrpc": "2.0", "id": 0, "error": {"code": code, "message": "m", "data": data}}).encode()
        )


def _accounts() -> Iterable[bytes]:
    def one(tag: int, size: int, **changes: int) -> bytes:
        data = bytearray(size)
        data[:2] = tag, layout.LAYOUT_VERSION
        for place, value in changes.items():
            data[int(place[2:])] = value
        return bytes(data)

    yield one(layout.CONFIG_TAG, layout.CONFIG_BYTES)
    yield one(layout.PURSE_TAG, layout.PURSE_BYTES)
    yield one(layout.ROLL_TAG, layout.ROLL_HEAD_BYTES)
    yield one(layout.ROLL_TAG, layout.ROLL_HEAD_BYTES + 2 * layout.PLACE_BYTES, at4=2)
    yield one(layout.CONTRACT_TAG, layout.CONTRACT_BYTES, at2=1)
    yield struct.pack("<BB7H", 1, 0, 48, 65535, 16, 65535, 112, 4, 65535) + bytes(100)
    yield struct.pack("<QQ", 1, 5) + bytes(32)


def _orders() -> Iterable[bytes]:
    yield encode_order(
        TrainOrder(
            program=CID, fixed=CID, train=CID, validation=CID, optimizer="adamw", learning_rate_nano=1_000_000,
            schedule="cosine", warmup=3, weight_decay_micro=5, clip_micro=9, accumulation=2, epochs=2, steps=20,
            first_step=5, first_state=CID, seed=1, secret=bytes(32),
        )
    )  # fmt: skip
    yield encode_order(AnswerOrder(model=bytes(32), task=InferTask(prompts=("Why?", "How?")), secret=bytes(32)))
    yield encode_order(ConversationOrder(model=bytes(32), secret=bytes(32)))


def _proofs() -> Iterable[bytes]:
    for count, index in ((1, 0), (2, 1), (9, 4), (9, 8)):
        leaves = byte_targets.LEAVES[:count]
        yield bytes([count - 1, index + 1]) + leaves[index] + b"".join(Tree(leaves).proof(index))


def _receipts() -> Iterable[bytes]:
    """Yield seed receipts: valid ones, one with a NaN loss, and one with an impossible draw."""
    astray = msgspec.structs.replace(CLAIM_FILE, losses=struct.pack("<2f", 1.5, float("nan")))
    for one in (receipt(), receipt(awarded().paid(astray)), receipt(draw={"draw": 2**40, "fault": False})):
        yield b"\0" + json.dumps(one).encode()
    yield b"\1" + json.dumps(receipt()).encode()
    failure = FailedClaim("1" * 32, "1" * 32, 1)
    yield b"\1" + json.dumps(receipt(awarded(instalments=2).paid().accepted(), failures=(failure,))).encode()


def _tensors() -> bytes:
    return write_tensors({"a": np.zeros((2, 3), "float32"), "b": np.zeros(1, "int64")})


def _streams() -> Iterable[bytes]:
    for size in (0, 5, 255):
        yield bytes([size]) + framed(b"\0payload") + Signal.KEEPALIVE.value + framed(b"") + END
        yield bytes([size]) + framed(b"\1why not") + END


def _blobs() -> Iterable[bytes]:
    right = len(machine_targets.BLOB)
    yield from map(machine_targets.giving, (right, right - 1, right + 1, 0))
    yield b"\xff" + framed(codec.encode(DataAnswer(given=DataStatus.BUSY, size=0))) + END
    for cid in (machine_targets.CID, CID):
        request = framed(codec.encode(DataRequest(cid=cid, job=machine_targets.JOB, leaves=True)))
        yield b"\x03" + request + 2 * framed(codec.encode(DataRange(first=0, count=2))) + END


_OPERATIONS = tuple(f'"{name}"'.encode() for name in operations())
_JSON = (b'"', b"{", b"}", b"[", b"]", b":", b",", b"null", b"true", b"-1", b"1e9", b"\\u0000", b"9" * 20)
_PACK = (
    b"\xc4",
    b"\xd9",
    b"\xdc\xff\xff",
    b"\xdf\xff\xff\xff\xff",
    b"\xc0",
    b"\xcb",
    b"\xcf",
    b"\x90",
    b"\x80",
    b"\xc7",
)
_STREAM = (END, Signal.KEEPALIVE.value, b"\0\4\0\0", b"\0\4\0\1", b"\0\0\0\0")
_SEED_FILE = sign_seed_list(KEY, [ADDRESS], byte_targets.NOW_S, 3600)
_DNS = f"dnsaddr={ADDRESS}\ndnsaddr=/dnsaddr/x*.example.org\nother=1".encode()

TARGETS: dict[str, Fuzzed] = {
    "message": Fuzzed(byte_targets.message, tuple(_messages()), _PACK),
    "envelope": Fuzzed(byte_targets.envelope, tuple(seal(KEY, GENESIS, one) for one in MESSAGES), _PACK),
    "bundle": Fuzzed(byte_targets.bundle, tuple(_bundles()), _PACK),
    "member_list": Fuzzed(member_targets.member_list, (), _PACK),
    "greeting": Fuzzed(member_targets.greeting, (), _PACK),
    "prompt_parts": Fuzzed(conversation_targets.prompt_parts, conversation_targets.PROMPTS, _PACK),
    "response_piece": Fuzzed(conversation_targets.response_piece, conversation_targets.PIECES, _PACK),
    "tool_text": Fuzzed(conversation_targets.tool_text, conversation_targets.TOOL_TEXTS),
    "queue_list": Fuzzed(queue_targets.queue_list, tuple(queue_targets.sample_lists()), _PACK),
    "frames": Fuzzed(byte_targets.frames, tuple(_streams()), _STREAM),
    "frame_reader": Fuzzed(machine_targets.frame_reader, tuple(_yamux())),
    "gossip": Fuzzed(machine_targets.gossip, tuple(_gossip()), (TOPIC.encode(),)),
    "answer": Fuzzed(machine_targets.answer, tuple(_streams()), _STREAM),
    "question": Fuzzed(machine_targets.question, tuple(_streams()), _STREAM),
    "blob": Fuzzed(machine_targets.blob, tuple(_blobs()), _STREAM),
    "seeds": Fuzzed(byte_targets.seeds, (b"\0" + _SEED_FILE, b"\1" + _SEED_FILE), _JSON),
    "enrolment": Fuzzed(byte_targets.enrolment, (), _PACK),
    "invite": Fuzzed(byte_targets.invite, (), (b" = ", b"token", b"[", b"\n")),
    "dns": Fuzzed(byte_targets.dns, (_DNS,), (b"dnsaddr=", b"/dnsaddr/", b"/p2p/", b"\n", b"*")),
    "address": Fuzzed(byte_targets.address, (ADDRESS.encode(), b"/dns4/a.example/tcp/1/p2p/"), (b"/ip6/", b"::", b"%")),
    "receipt": Fuzzed(byte_targets.receipt, tuple(_receipts()), _JSON),
    "order": Fuzzed(byte_targets.order, tuple(_orders()), _PACK),
    "proof": Fuzzed(byte_targets.proof, tuple(_proofs())),
    "program": Fuzzed(
        byte_targets.program, (packed(line_document()), packed(ruled_document())), (*_JSON, *_OPERATIONS)
    ),
    "tensors": Fuzzed(byte_targets.tensors, (_tensors(),), _JSON),
    "accounts": Fuzzed(byte_targets.accounts, tuple(_accounts())),
    "transaction": Fuzzed(byte_targets.transaction, (), _JSON),
    "rpc_answer": Fuzzed(machine_targets.rpc_answer, tuple(_rpc_answers()), _JSON),
}
