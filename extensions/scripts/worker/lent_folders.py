"""Tells a member which folders the node lends to it, and finds those that a job lacks."""

from __future__ import annotations

from collections.abc import Container

from ....protocol.envelope.envelope import Signed
from ....protocol.limits.lending import FOLDERS_PER_NODE_MAX
from ....protocol.messages.lending import LentFolders, LentFoldersRequest
from ....protocol.order import ScriptOrder
from ....scheduler.wire.protocols import LENT_FOLDERS
from ....scheduler.wire.wire import Wire
from ..ports import ScriptConsent


def serve_lent_folders(wire: Wire, consent: ScriptConsent) -> None:
    async def answer(signed: Signed[LentFoldersRequest]) -> LentFolders:
        return LentFolders(tuple(consent.lent_folders(signed.sender, signed.message.voucher))[:FOLDERS_PER_NODE_MAX])

    wire.serve(LENT_FOLDERS, LentFoldersRequest, answer)


def missing_folder(order: ScriptOrder, lent_names: Container[str]) -> str:
    """Return a name that the order asks for and that is not lent, or an empty string."""
    return next((name for name in order.lent_names if name not in lent_names), "")


def withdrawal_text(name: str) -> str:
    return f"the node's owner has withdrawn the lent folder {name}"
