"""Writes the reference of the wire from the message types: fields in their encoded order, with types and limits.

TRAVELS says where each kind travels; a kind without an entry fails, so a new message cannot stay undocumented.
"""

from __future__ import annotations

import inspect
from typing import Any

import msgspec
from msgspec import inspect as shapes

from cyxnode.protocol import inference, order
from cyxnode.protocol.envelope import codec
from cyxnode.protocol.envelope.envelope import KINDS, Envelope
from cyxnode.protocol.evidence import replies
from cyxnode.protocol.evidence.frozen import receipt3
from cyxnode.protocol.messages import deal, presence
from cyxnode.scheduler.conversation.worker import CONVERSATION
from cyxnode.scheduler.wire import protocols, wire
from cyxnode.scheduler.wire.protocols import ORDER, STARTED

PRESENCE, POOL, JOBS = "gossip, presence topic", "gossip, topic of a pool", "gossip, job topic"
TALK = f"stream `{CONVERSATION}`"
SUMMONS = f"stream `{protocols.SUMMONS}`"
TRAVELS: dict[str, str] = {
    "Heartbeat": PRESENCE,
    "Capability": f"{PRESENCE}; inside PeersRequest and PeersAnswer",
    "PeersRequest": f"request `{wire.PEERS}`",
    "PeersAnswer": f"answer to `{wire.PEERS}`",
    "Announce": f"{POOL}; inside Award",
    "NoBid": POOL,
    "Bid": f"{POOL}; inside Award",
    "Award": f"{POOL}; inside OrderRequest",
    "OrderRequest": f"request `{ORDER}`, winner to requester; `{protocols.JUDGED_ORDER}`, juror to either party",
    "OrderAnswer": "answer to OrderRequest",
    "Started": f"request `{STARTED}`, worker to requester",
    "Progress": f"request `{protocols.PROGRESS}`, worker to requester; {JOBS}",
    "Cancel": f"request `{protocols.CANCEL}`, requester to worker",
    "Claimed": f"request `{protocols.CLAIMED}`, worker to requester; answer to `{protocols.CLAIM_FILE}`",
    "ClaimRequest": f"request `{protocols.CLAIM_FILE}`, requester to worker or juror",
    "Summons": f"{SUMMONS}, worker or requester to juror, first frame",
    "Looking": f"{SUMMONS}, juror to worker or requester",
    "Opinion": f"{SUMMONS}, last frame; inside Accusation and AcceptRequest",
    "Accusation": f"request `{protocols.ACCUSATION}`, juror to requester; `{protocols.WARNING}`, juror to jurors",
    "ShowRequest": f"stream `{protocols.SHOW}`, juror to worker, or `{protocols.SHOW_AGAIN}`, to accuser; first frame",
    "Shown": f"stream `{protocols.SHOW}` or `{protocols.SHOW_AGAIN}`, first frame of the answer",
    "AcceptRequest": f"request `{protocols.ACCEPT}`, worker to requester",
    "AcceptAnswer": f"answer to `{protocols.ACCEPT}`; {TALK}",
    "Prompt": f"{TALK}, buyer to worker",
    "Stop": f"{TALK}, buyer to worker",
    "Piece": f"{TALK}, worker to buyer",
    "Answered": f"{TALK}, worker to buyer",
}
INNER: dict[str, tuple[type[msgspec.Struct], str]] = {
    "Envelope": (Envelope, "around every message that is not said to travel without one"),
    "TrainOrder": (order.TrainOrder, "encoded, inside OrderAnswer; its sha256 is the spec hash"),
    "PredictOrder": (order.PredictOrder, "encoded, inside OrderAnswer"),
    "AnswerOrder": (order.AnswerOrder, "encoded, inside OrderAnswer"),
    "ConversationOrder": (order.ConversationOrder, "encoded, inside OrderAnswer"),
    "InferTask": (inference.InferTask, "inside AnswerOrder and Prompt"),
    "Turn": (inference.Turn, "inside InferTask"),
    "Penalties": (inference.Penalties, "inside InferTask"),
    "ClaimFile": (deal.ClaimFile, "encoded, inside Claimed, Summons and Accusation; its sha256 is on the chain"),
    "WorkReport": (receipt3.WorkReport, "encoded, inside ClaimFile"),
    "Replies": (replies.Replies, "encoded: the blob that the ClaimFile of a job of prompts names"),
    "Reply": (replies.Reply, "inside Replies; encoded, inside Prompt, and the part 'w' of an answer's leaf"),
    "DataRequest": (deal.DataRequest, f"stream `{wire.DATA}`, first frame of the asker, without an envelope"),
    "DataAnswer": (deal.DataAnswer, f"stream `{wire.DATA}`, first frame of the answer, without an envelope"),
    "DataRange": (deal.DataRange, f"stream `{wire.DATA}`, further frames of the asker, without an envelope"),
    "ModelOffer": (presence.ModelOffer, "inside Capability"),
    "Moment": (deal.Moment, "inside Progress"),
}


def describe(shape: shapes.Type) -> str:
    """A field's type with its limits, e.g. 'bytes, 32' or 'array of at most 8 × text, at most 256 characters'."""
    match shape:
        case shapes.BoolType():
            return "boolean"
        case shapes.IntType():
            low, high = shape.ge, shape.le if shape.le is not None else None if shape.lt is None else shape.lt - 1
            return f"integer, {_power(low)} to {_power(high)}"
        case shapes.BytesType():
            if shape.max_length is None:
                return "bytes"
            exact = shape.min_length == shape.max_length
            return f"bytes, {shape.max_length:,}" if exact else f"bytes, at most {shape.max_length:,}"
        case shapes.StrType():
            pattern = f" matching `{shape.pattern}`" if shape.pattern else ""
            return f"text, at most {shape.max_length} characters{pattern}"
        case shapes.LiteralType():
            return "one of " + ", ".join(f"`{value}`" for value in shape.values)
        case shapes.EnumType():
            return "one of " + ", ".join(f"{member.value} {member.name}" for member in shape.cls)
        case shapes.VarTupleType():
            return f"array of at most {shape.max_length} × ({describe(shape.item_type)})"
        case shapes.TupleType():
            return "array of (" + "; ".join(describe(item) for item in shape.item_types) + ")"
        case shapes.DictType():
            return f"map of at most {shape.max_length}, ({describe(shape.key_type)}) → ({describe(shape.value_type)})"
        case shapes.StructType():
            return f"map, {shape.cls.__name__}"
        case shapes.UnionType():
            return " or ".join(describe(one) for one in shape.types)
        case shapes.NoneType():
            return "nothing"
        case _:
            raise TypeError(f"no words for {shape}")


def _power(number: Any) -> str:
    if number is None:
        raise TypeError("an integer field has no bound")
    for exponent in (28, 31, 53, 63):
        if number in (2**exponent, 2**exponent - 1):
            return f"2^{exponent}" + (" − 1" if number == 2**exponent - 1 else "")
        if number == -(2**exponent):
            return f"−2^{exponent}"
    return f"{number:,}"


def table(kind: type[msgspec.Struct], travels: str) -> str:
    """One type: its law, where it travels, its fields in order."""
    shape = shapes.type_info(kind)
    assert isinstance(shape, shapes.StructType)
    lines = [f"#### {kind.__name__}", "", " ".join(inspect.getdoc(kind).split()) + f" *{travels}.*", ""]
    lines += ["| field | type |", "|---|---|"]
    lines += [
        f"| `{field.encode_name}` | {describe(field.type).replace('|', chr(92) + '|')} |" for field in shape.fields
    ]
    return "\n".join(lines)


def message_tables() -> str:
    """All kinds in the order of the source, then what is only found inside others."""
    parts = [table(kind, TRAVELS[name]) for name, kind in KINDS.items()]
    return "\n\n".join(parts + [table(kind, travels) for kind, travels in INNER.values()])


def protocol_names() -> str:
    """The names of requests and streams, as the code has them."""
    named = [*vars(wire).values(), *vars(protocols).values(), ORDER, STARTED, CONVERSATION]
    return "\n".join(f"- `{one}`" for one in sorted({one for one in named if str(one).startswith("/cyx/")}))


def codec_example() -> str:
    """A message and its canonical bytes."""
    cancel = deal.Cancel(job=bytes(range(32)))
    return f"`Cancel(job=00 01 … 1f)` is `{codec.encode(cancel).hex()}`."


if __name__ == "__main__":
    import sys

    sys.stdout.write(message_tables() + "\n")
