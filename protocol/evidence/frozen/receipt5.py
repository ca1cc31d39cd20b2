"""Receipt version 5: version 3 with evidence of protocol version 3. After its release it never changes."""

from __future__ import annotations

from . import protocol3, receipt3


class ReceiptFormat(receipt3.ReceiptFormat):
    version = 5
    protocols = (*receipt3.ReceiptFormat.protocols, protocol3.Rules())
