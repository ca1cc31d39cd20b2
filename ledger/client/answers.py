"""Typed requests and responses of Solana's JSON-RPC.

Decoding into these types validates a response. Fields that the client does not need are omitted.
"""

from __future__ import annotations

from typing import Annotated, Any, Generic, Literal, TypeVar

import msgspec

from .policy import Level

T = TypeVar("T")
Count = Annotated[int, msgspec.Meta(ge=0)]


class RpcCall(msgspec.Struct):
    method: str
    params: list[Any]
    jsonrpc: str = "2.0"
    id: int = 0


class Error(msgspec.Struct):
    code: int
    message: str = ""
    data: Any = None


class RpcResponse(msgspec.Struct):
    result: msgspec.Raw = msgspec.Raw()
    error: Error | None = None


class Context(msgspec.Struct):
    slot: Count


class ValueAtSlot(msgspec.Struct, Generic[T]):
    """A value, and the slot in which the server saw it."""

    context: Context
    value: T


class AccountInfo(msgspec.Struct):
    data: tuple[bytes, Literal["base64"]]
    owner: str
    lamports: Count


class KeyedAccount(msgspec.Struct):
    pubkey: str
    account: AccountInfo


class LatestBlockhash(msgspec.Struct):
    blockhash: str


class SignatureStatus(msgspec.Struct, rename="camel"):
    slot: Count
    err: Any = None
    confirmation_status: Level | None = None


class SimulationOutcome(msgspec.Struct, rename="camel"):
    err: Any = None
    logs: tuple[str, ...] | None = None
    units_consumed: Count | None = None


class PerformanceSample(msgspec.Struct, rename="camel"):
    num_slots: Annotated[int, msgspec.Meta(ge=0, le=2**32)]
    sample_period_secs: Annotated[int, msgspec.Meta(ge=0, le=2**32)]


class Fee(msgspec.Struct, rename="camel"):
    prioritization_fee: Count
