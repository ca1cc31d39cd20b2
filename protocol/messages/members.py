"""The proof that a key belongs to a home. `members/greeting.py` signs and checks it."""

from __future__ import annotations

from ..units import Bytes32
from .fields import Message, Sig


class Voucher(Message, frozen=True, kw_only=True):
    """A home's signature over one of its keys. A `temporary` key, such as an observer's, is never listed."""

    home: Bytes32
    temporary: bool
    signature: Sig
