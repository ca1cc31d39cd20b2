"""Lists stored records in pages, as OpenAI's API does."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Annotated, Generic, Literal, TypeVar

from msgspec import Meta, Struct

from ...protocol.bounded_dict import BoundedDict
from ...protocol.errors import LocalError
from ..limits import PAGE_MAX
from ..routes.responses import Item
from .record_store import StoredRecord

Record = TypeVar("Record", bound=StoredRecord)
View = TypeVar("View")
PageSize = Annotated[int, Meta(ge=1, le=PAGE_MAX)]
_CURSORS = BoundedDict[str, int](4_096)
"""The creation time of the last record of each recent page, in case a client deletes it before the next page."""


class PageQuery(Struct, kw_only=True):
    limit: PageSize = 20
    after: str = ""
    order: Literal["asc", "desc"] = "desc"


class Page(Struct, Generic[Item], kw_only=True):
    """A part of a list. The query `after=LAST_ID` gets the next one."""

    object: Literal["list"] = "list"
    data: list[Item]
    has_more: bool
    first_id: str | None
    last_id: str | None

    def map(self, view: Callable[[Item], View]) -> Page[View]:
        data = [view(item) for item in self.data]
        return Page(data=data, has_more=self.has_more, first_id=self.first_id, last_id=self.last_id)


def paginate(records: Sequence[Record], query: PageQuery) -> Page[Record]:
    """Return one page of `records`, which must be sorted like the result of `RecordStore.all`."""
    after = query.after
    remaining = records if query.order == "desc" else records[::-1]
    ids = [record.id for record in remaining]
    if after in ids:
        remaining = remaining[ids.index(after) + 1 :]
    elif after in _CURSORS:
        remaining = [
            record
            for record in remaining
            if ((-record.created_at, record.id) > (-_CURSORS[after], after)) == (query.order == "desc")
        ]
    elif after:
        raise LocalError(f"{after[:64]!r} does not exist", field="after", fix="use the last id of the previous page")
    if page := remaining[: query.limit]:
        _CURSORS[page[-1].id] = page[-1].created_at
    first_id, last_id = (page[0].id, page[-1].id) if page else (None, None)
    return Page(data=list(page), has_more=len(remaining) > len(page), first_id=first_id, last_id=last_id)
