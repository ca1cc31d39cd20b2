"""The fields of a request, each of them either carried through, harmless, or refused.

Nothing that would change an answer is left out in silence: such a field is taken only with a value that asks for what
happens anyway.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from contextlib import aclosing
from dataclasses import dataclass, field
from functools import cache
from math import isfinite
from typing import Any, Generic, TypeVar, cast

import msgspec
import trio
from msgspec import inspect
from starlette.requests import ClientDisconnect, Request

from ...protocol.causes import shortened
from ...protocol.errors import LocalError, TransientError
from ...protocol.json_text import as_utf8, replace_lone_surrogates
from ..limits import GATEWAY_BODY_MAX_BYTES, GATEWAY_BODY_WITHIN_S
from ..refusals import Refused

T = TypeVar("T")
Neutral = Mapping[str, Collection[Any]]  # by field, the values that change nothing


@dataclass(frozen=True, slots=True)
class Body(Generic[T]):
    """All that a request may say: what `kind` carries through, what asks for nothing else than happens anyway, and what
    is harmless with any value. `GET /openapi.json` tells the same."""

    kind: type[T]
    neutral: Neutral = field(default_factory=dict)
    harmless: Collection[str] = ()

    async def read(self, request: Request) -> T:
        """Raises LocalError that names the field."""
        return self.of(await read_object(request))

    def of(self, fields: dict[str, Any], within: str = "") -> T:
        """The same where it is a field of another object."""
        known = {field.encode_name for field in msgspec.structs.fields(self.kind)}  # type: ignore[arg-type]
        read: dict[str, Any] = {}
        for name, value in fields.items():
            if value is None or name in self.harmless:
                continue
            if name in known:
                read[name] = value
            elif name not in self.neutral:
                raise LocalError("is not a known field", field=_named(within, name[:64]), fix="leave it out")
            elif not any(_same(value, one) for one in self.neutral[name]):
                raise LocalError("is not supported on this network", field=_named(within, name), fix="leave it out")
        return converted(read, self.kind, within)


def _named(within: str, name: str) -> str:
    return ".".join(filter(None, [within, name]))


def _same(one: object, other: object) -> bool:
    """As JSON has it: 0 is not false."""
    return one == other and isinstance(one, bool) is isinstance(other, bool)


def converted(fields: dict[str, Any], kind: type[T], within: str = "") -> T:
    """With their types and bounds. Raises LocalError that names the field, which may lie `within` another."""
    try:
        return msgspec.convert(_without_nulls(fields, _type_info(cast(Any, kind))), kind)
    except msgspec.ValidationError as error:
        message, _, where = str(error).partition(" - at `$.")
        field = _named(within, where.rstrip("`")[:64]) or "body"
        raise LocalError(shortened(message, 200), field=field, fix="see docs/gateway.md") from None


@cache
def _type_info(kind: Any) -> inspect.Type:
    return inspect.type_info(kind)


def _without_nulls(value: Any, kind: inspect.Type) -> Any:
    """In an object of a known type, null means "not given". In a JSON schema or a call's arguments it is a value."""
    match kind:
        case inspect.Metadata():
            return _without_nulls(value, kind.type)
        case inspect.UnionType() if isinstance(value, dict | list):
            for member in kind.types:
                value = _without_nulls(value, member)
        case inspect.ListType() if isinstance(value, list):
            return [_without_nulls(item, kind.item_type) for item in value]
        case inspect.StructType() if isinstance(value, dict):
            known = {one.encode_name: one for one in kind.fields}
            return {
                name: _without_nulls(item, known[name].type) if name in known else item
                for name, item in value.items()
                if item is not None or (name in known and known[name].required)
            }
    return value


def _number(text: str) -> float:
    """1.0 is a whole number in JSON, and programs whose language has one kind of number send it."""
    number = float(text)
    if not isfinite(number):
        raise ValueError("a number is out of range")
    return int(number) if number.is_integer() else number


_JSON = msgspec.json.Decoder(float_hook=_number)


async def read_object(request: Request) -> dict[str, Any]:
    """A JSON object of at most GATEWAY_BODY_MAX_BYTES."""
    parts = list[bytes]()
    size = 0
    most = GATEWAY_BODY_MAX_BYTES
    try:
        with trio.fail_after(GATEWAY_BODY_WITHIN_S):
            async with aclosing(request.stream()) as stream:
                async for part in stream:
                    size += len(part)
                    if size > most:
                        raise Refused(413, f"has more than {most} bytes", field="body", fix="send a smaller request")
                    parts.append(part)
    except ClientDisconnect:
        raise TransientError("the request was interrupted") from None
    except trio.TooSlowError:
        late = f"was not received within {GATEWAY_BODY_WITHIN_S:.0f} s"
        raise Refused(408, late, field="body", fix="send it again") from None
    try:
        fields = _JSON.decode(replace_lone_surrogates(as_utf8(b"".join(parts))) or b"{}")
    except (ValueError, RecursionError) as error:
        raise LocalError(
            shortened(f"is not valid JSON: {error}", 200), field="body", fix="send a JSON object"
        ) from None
    if not isinstance(fields, dict):
        raise LocalError("is not a JSON object", field="body", fix="send a JSON object")
    return fields
