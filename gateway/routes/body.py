"""Parses request bodies.

Every field is either supported, safe to ignore, or refused. A field that would change the response is never dropped
silently. If it is unsupported, it is accepted only with a neutral value, which asks for what the gateway does anyway.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable, Collection, Mapping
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
from ..limits import BODY_TIMEOUT_S, DISCARD_TIMEOUT_S, GATEWAY_BODY_MAX_BYTES
from ..refusals import Refused

T = TypeVar("T")
Neutral = Mapping[str, Collection[Any]]  # by field, the values that change nothing


@dataclass(frozen=True, slots=True)
class Body(Generic[T]):
    """The parser for one kind of request body, and the source of its schema in `GET /openapi.json`.

    `kind` declares the supported fields. `neutral` maps unsupported fields to the values accepted for them. The fields
    in `ignored` may have any value. Only the schema uses `parts`, the parsers of nested objects, and `extra_fields`,
    which describes the fields that the handler parses separately.
    """

    kind: type[T]
    neutral: Neutral = field(default_factory=dict)
    ignored: Collection[str] = ()
    max_bytes: int = GATEWAY_BODY_MAX_BYTES
    parts: tuple[Body[Any], ...] = ()
    extra_fields: Callable[[], dict[str, Any]] = dict

    async def read(self, request: Request) -> T:
        """Read and parse the request's body. Raises a LocalError that names the invalid field."""
        return self.parse(await read_object(request, self.max_bytes))

    def parse(self, fields: dict[str, Any], parent: str = "") -> T:
        """Parse a decoded JSON object. If it is nested, `parent` is its field name for error messages."""
        supported = _field_names(cast(Any, self.kind))
        values: dict[str, Any] = {}
        for name, value in fields.items():
            if value is None or name in self.ignored:
                continue
            if name in supported:
                values[name] = value
            elif name not in self.neutral:
                raise LocalError("is not a known field", field=_field_path(parent, name[:64]), fix="leave it out")
            elif not any(_json_equal(value, neutral_value) for neutral_value in self.neutral[name]):
                raise LocalError(
                    "is not supported on this network", field=_field_path(parent, name), fix="leave it out"
                )
        return _convert(values, self.kind, parent)


def _field_path(parent: str, name: str) -> str:
    return ".".join(filter(None, [parent, name]))


def _json_equal(value: object, other: object) -> bool:
    """Compare two values as JSON does, where 0 is not equal to false."""
    return value == other and isinstance(value, bool) is isinstance(other, bool)


def _convert(fields: dict[str, Any], kind: type[T], parent: str = "") -> T:
    """Convert `fields` to `kind`, checking types and ranges. Raises a LocalError that names the invalid field."""
    try:
        return msgspec.convert(_without_nulls(fields, _type_info(cast(Any, kind))), kind)
    except msgspec.ValidationError as error:
        message, _, where = str(error).partition(" - at `$.")
        field = _field_path(parent, where.rstrip("`")[:64]) or "body"
        raise LocalError(shortened(message, 200), field=field, fix="see docs/reference/gateway.md") from None


@cache
def _field_names(kind: Any) -> frozenset[str]:
    return frozenset(field.encode_name for field in msgspec.structs.fields(kind))


@cache
def _type_info(kind: Any) -> inspect.Type:
    return inspect.type_info(kind)


def _without_nulls(value: Any, kind: inspect.Type) -> Any:
    """Drop optional struct fields that are null, which means "not given".

    Nulls in untyped objects, such as a JSON schema or a tool call's arguments, are values and stay.
    """
    match kind:
        case inspect.Metadata():
            return _without_nulls(value, kind.type)
        case inspect.UnionType() if isinstance(value, dict | list):
            for member in kind.types:
                value = _without_nulls(value, member)
        case inspect.ListType() if isinstance(value, list):
            return [_without_nulls(item, kind.item_type) for item in value]
        case inspect.StructType() if isinstance(value, dict):
            declared = {info.encode_name: info for info in kind.fields}
            return {
                name: _without_nulls(item, declared[name].type) if name in declared else item
                for name, item in value.items()
                if item is not None or (name in declared and declared[name].required)
            }
    return value


def _parse_float(text: str) -> float:
    """Parse a JSON float, turning 1.0 into 1 because languages with a single number type send integers that way."""
    number = float(text)
    if not isfinite(number):
        raise ValueError("a number is out of range")
    return int(number) if number.is_integer() else number


_JSON = msgspec.json.Decoder(float_hook=_parse_float)


def too_large(max_bytes: int, *, field: str, fix: str) -> Refused:
    """Return the error for a request or an upload that exceeds its size limit."""
    limit = f"{max_bytes:,} bytes" if max_bytes % 2**20 else f"{max_bytes >> 20} MiB"
    return Refused(413, f"is larger than its limit of {limit}", field=field, fix=fix)


async def limited_stream(request: Request, max_bytes: int, error: Refused) -> AsyncGenerator[bytes, None]:
    """Yield the parts of the request's body, and raise `error` if they exceed `max_bytes`.

    The rest is discarded first, because many clients read no response until they have sent their whole request.
    """
    size = 0
    try:
        async with aclosing(request.stream()) as stream:
            async for part in stream:
                size += len(part)
                if size > max_bytes:
                    with trio.move_on_after(DISCARD_TIMEOUT_S):
                        async for _ in stream:
                            pass
                    raise error
                yield part
    except ClientDisconnect:
        raise TransientError("the request was interrupted") from None


async def read_object(request: Request, max_bytes: int = GATEWAY_BODY_MAX_BYTES) -> dict[str, Any]:
    """Read the request's body as a JSON object of at most `max_bytes`."""
    stream = limited_stream(request, max_bytes, too_large(max_bytes, field="body", fix="send a smaller request"))
    try:
        with trio.fail_after(BODY_TIMEOUT_S):
            parts = [part async for part in stream]
    except trio.TooSlowError:
        message = f"was not received within {BODY_TIMEOUT_S:.0f} s"
        raise Refused(408, message, field="body", fix="send it again") from None
    try:
        fields = _JSON.decode(replace_lone_surrogates(as_utf8(b"".join(parts))) or b"{}")
    except (ValueError, RecursionError) as error:
        raise LocalError(
            shortened(f"is not valid JSON: {error}", 200), field="body", fix="send a JSON object"
        ) from None
    if not isinstance(fields, dict):
        raise LocalError("is not a JSON object", field="body", fix="send a JSON object")
    return fields
