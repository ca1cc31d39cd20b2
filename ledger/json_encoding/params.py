"""Validates untrusted JSON-RPC parameters. Invalid ones are refused with error -32602."""

from __future__ import annotations

from base64 import b64decode
from binascii import Error as Base64Error
from typing import Any

from base58 import b58decode
from solders.pubkey import Pubkey
from solders.signature import Signature

from ...protocol.errors import CyxError, LocalError
from ...protocol.units import NOT_BASE58, parse_id
from ..client.policy import LEVELS, Level
from ..limits import RPC_ACCOUNTS_MAX, TRANSACTION_MAX_BYTES

PARSE_ERROR = -32700
INVALID_REQUEST = -32600
METHOD_NOT_FOUND = -32601
INVALID_PARAMS = -32602
INTERNAL_ERROR = -32603
PREFLIGHT_FAILURE = -32002
MIN_CONTEXT_SLOT = -32016
BLOCK_CLEANED_UP = -32001
BLOCK_NOT_AVAILABLE = -32004
VERSION_UNSUPPORTED = -32015
KEY_EXCLUDED = -32010
HISTORY_UNAVAILABLE = -32011
_BASE58_TEXT_MAX_CHARS = 2 * TRANSACTION_MAX_BYTES
_BASE64_TEXT_MAX_CHARS = 5464  # a version 1 transaction of 4096 bytes


class RpcFault(CyxError):
    """A JSON-RPC error that is returned to the client in place of a result."""

    def __init__(self, code: int, message: str, data: Any = None) -> None:
        self.code = code
        self.data = data
        super().__init__(message)


def require_context(params: Any, slot: int) -> None:
    """Check `commitment` and `minContextSlot` wherever they are given, against the slot that answers."""
    for options in params if isinstance(params, list) else ():
        if not isinstance(options, dict):
            continue
        for name in ("commitment", "preflightCommitment"):
            level = options.get(name)
            if level is not None and level not in LEVELS:
                text = f"Invalid params: {name}: {str(level)[:32]!r} is not one of {', '.join(LEVELS)}"
                raise RpcFault(INVALID_PARAMS, text)
        min_slot = options.get("minContextSlot")
        if min_slot is None:
            continue
        if not isinstance(min_slot, int) or isinstance(min_slot, bool):
            raise RpcFault(INVALID_PARAMS, "Invalid params: minContextSlot must be an unsigned integer")
        if min_slot > slot:
            raise RpcFault(MIN_CONTEXT_SLOT, "Minimum context slot has not been reached", {"contextSlot": slot})


def commitment_of(method: str, params: Any) -> Level:
    """Return the commitment level that a call requests. The default is `finalized`, as on Solana."""
    name = "preflightCommitment" if method == "sendTransaction" else "commitment"
    requested_levels = [
        options.get(name) for options in (params if isinstance(params, list) else ()) if isinstance(options, dict)
    ]
    return next((level for level in LEVELS if level in requested_levels), "finalized")


class Params:
    """The positional parameters of one call."""

    __slots__ = ("_values",)

    def __init__(self, values: Any) -> None:
        if values is None:
            values = []
        if not isinstance(values, list):
            raise RpcFault(INVALID_PARAMS, "params must be an array")
        self._values: list[Any] = values

    def at(self, index: int, kind: type[Any], default: Any = None) -> Any:
        """Return parameter `index`, which must have type `kind`.

        It may be absent or null only if there is a `default`.
        """
        value = self._values[index] if index < len(self._values) else None
        if value is None and default is not None:
            return default
        if not isinstance(value, kind) or (kind is int and isinstance(value, bool)):
            raise RpcFault(INVALID_PARAMS, f"Invalid params: parameter {index} must be a {kind.__name__}")
        return value

    def options(self, index: int) -> dict[str, Any]:
        """Return the configuration object at `index`, or an empty one."""
        value: dict[str, Any] = self.at(index, dict, {})
        return value

    def natural(self, index: int) -> int:
        """Return parameter `index` as an unsigned 64-bit integer."""
        value: int = self.at(index, int)
        if not 0 <= value < 2**64:
            raise RpcFault(INVALID_PARAMS, f"Invalid params: parameter {index} must be an unsigned integer")
        return value

    def address(self, index: int) -> bytes:
        """Decode parameter `index` as a base58 address."""
        return address(self.at(index, str))

    def signature(self, index: int) -> str:
        """Return parameter `index`, which must be a transaction signature in base58."""
        try:
            return str(Signature.from_string(self.at(index, str)))
        except ValueError as error:
            raise RpcFault(INVALID_PARAMS, f"Invalid param: {error}") from error

    def addresses(self, index: int) -> list[bytes]:
        """Decode parameter `index` as an array of at most RPC_ACCOUNTS_MAX addresses."""
        return [address(value) for value in self.texts(index)]

    def texts(self, index: int, max_length: int = RPC_ACCOUNTS_MAX) -> list[Any]:
        """Return parameter `index` as an array of at most `max_length` values."""
        values: list[Any] = self.at(index, list)
        if len(values) > max_length:
            raise RpcFault(INVALID_PARAMS, f"Too many inputs provided; max {max_length}")
        return values

    def transaction(self, index: int, encoding: Any) -> bytes:
        """Decode parameter `index` as a transaction or message, in base64 or (by default) base58."""
        text: str = self.at(index, str)
        if encoding not in (None, "base58", "base64"):
            raise RpcFault(INVALID_PARAMS, f"unsupported encoding: {encoding}. Supported encodings: base58, base64")
        if len(text) > (_BASE64_TEXT_MAX_CHARS if encoding == "base64" else _BASE58_TEXT_MAX_CHARS):
            raise RpcFault(INVALID_PARAMS, f"{encoding} encoded transaction too large: {len(text)} characters")
        if encoding == "base64":
            try:
                return b64decode(text, validate=True)
            except Base64Error as error:
                raise RpcFault(INVALID_PARAMS, f"invalid base64 encoding: {error}") from error
        return base58_bytes(text)


def address(text: Any) -> bytes:
    """Decode a base58 address into 32 bytes."""
    try:
        return bytes(Pubkey.from_string(text)) if isinstance(text, str) else parse_id("", field="address")
    except (ValueError, LocalError) as error:
        raise RpcFault(INVALID_PARAMS, f"Invalid param: {error}") from error


def base58_bytes(text: str) -> bytes:
    """Decode base58 text. The caller must bound its length, because decoding takes quadratic time."""
    if match := NOT_BASE58.search(text):
        raise RpcFault(INVALID_PARAMS, f"invalid base58 encoding: {match[0]!r}")
    return b58decode(text)
