"""The folders that a node's owner lends to script jobs. Their names are never gossiped, and their paths never sent."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from ..lent_mounts import FolderName
from ..limits import lending as limits
from .fields import Message
from .members import Voucher


class LentFoldersRequest(Message, frozen=True):
    """Asks a node which folders it lends to the sender's home. The answer is LentFolders."""

    voucher: Voucher | None


class LentFolders(Message, frozen=True):
    """The names that the asking home's scripts may use."""

    names: Annotated[tuple[FolderName, ...], Meta(max_length=limits.FOLDERS_PER_NODE_MAX)]
