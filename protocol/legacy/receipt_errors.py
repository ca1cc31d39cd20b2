"""Reads the errors of the frozen receipt verifiers, which put a field's name before their message."""

from __future__ import annotations

from ..errors import CyxError, LocalError


def invalid_receipt(error: CyxError) -> LocalError:
    """Return a verifier's error with the invalid part of the receipt as its `field`."""
    name, _, message = str(error).partition(": ")
    return LocalError(message or name, field=f"receipt.{name}" if message else "receipt.evidence")
