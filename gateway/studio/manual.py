"""Serves the manual to the studio, so that it matches the installed release and needs no internet."""

from __future__ import annotations

from pathlib import Path

import trio
from msgspec import Struct

from ..refusals import Refused
from ..routes.declaration import route

_FOLDER = Path(__file__).resolve().parents[2] / "docs"
_SECTIONS = ("guides", "reference")


class ManualQuery(Struct, kw_only=True):
    page: str = "guides/studio.md"


class ManualPage(Struct, kw_only=True):
    page: str
    markdown: str
    titles: dict[str, str]  # of all pages, by their paths


@route("GET", "/v1/studio/manual", private=True)
async def show_manual(query: ManualQuery) -> ManualPage:
    """Get a page of the manual, and the titles of all pages."""
    pages = await trio.to_thread.run_sync(_read_pages)
    if query.page not in pages:
        raise Refused(404, "is not in the installed manual", field="page", fix="look in docs/ of cyxnode's source")
    titles = {name: text.partition("\n")[0].lstrip("# ") for name, text in pages.items()}
    return ManualPage(page=query.page, markdown=pages[query.page], titles=titles)


def _read_pages() -> dict[str, str]:
    paths = sorted(path for section in _SECTIONS for path in _FOLDER.glob(f"{section}/*.md"))
    return {path.relative_to(_FOLDER).as_posix(): path.read_text("utf-8") for path in paths}
