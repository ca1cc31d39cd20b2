"""Receipt version 3: adds `precision`, and evidence of protocol version 2. After its release it never changes.

Evidence may mix both protocol versions, because a job that was awarded before an upgrade can be judged after it.
"""

from __future__ import annotations

from typing import Any

from . import protocol2, receipt2
from .receipt2 import Settled


class ReceiptFormat(receipt2.ReceiptFormat):
    """`precision` follows from the pool in the terms that the buyer signed and the worker started under."""

    version = 3
    protocols = (*receipt2.ReceiptFormat.protocols, protocol2.Rules())
    fields = (*receipt2.ReceiptFormat.fields, "precision")

    def derive(self, found: Settled) -> dict[str, Any]:
        return {**super().derive(found), "precision": found.precision}
