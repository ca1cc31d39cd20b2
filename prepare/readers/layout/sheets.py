"""Chooses the sheet of a workbook that holds the table, from the first rows of each."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence

from ...datasets.class_checks import header_key
from .cells import Row, filled_places, pattern_of
from .header import find_head

SHEET_SAMPLE_ROWS = 60
_NOTES_TITLE = re.compile(
    r"\W*(read ?me|about|info\w*|notes?|notas|cover|title|titel\w*|contents?|index|instructions?|legende?|meta ?dat\w+"
    r"|(data )?dictionary|codebook|description|definitions|overview|introduction|deckblatt|inhalt\w*|hinweise?"
    r"|impressum|erläuterungen|übersicht|sommaire|lisez.moi|índice|léame|toelichting|obsah|opis|содержание"
    r"|说明|説明|目次)\b.{0,20}",
    re.IGNORECASE,
)


def choose_sheet(samples: Iterable[tuple[str, Sequence[Row]]], is_text: bool) -> str | None:
    """Return the title of the first sheet with a table that does not just describe a later one.

    `samples` has each sheet's title and first rows. With `is_text`, a sheet without numbers may well be the table.
    """
    chosen: tuple[str, Sequence[Row]] | None = None
    for title, rows in samples:
        if rows and (chosen is None or _gives_way(*chosen, title, rows, is_text)):
            chosen = title, rows
            if len(rows) == SHEET_SAMPLE_ROWS and len(pattern_of(rows).numbers) > 1 and not _NOTES_TITLE.match(title):
                break  # Opening a sheet is slow, and this one is no description.
    return chosen[0] if chosen else None


def _gives_way(title: str, rows: Sequence[Row], later_title: str, later_rows: Sequence[Row], is_text: bool) -> bool:
    count, later_count = (sum(len(filled_places(row[1])) > 1 for row in sample) for sample in (rows, later_rows))
    if later_count < 2 or count < 2:
        return later_count >= 2
    if _NOTES_TITLE.fullmatch(later_title):
        return False
    pattern = pattern_of(rows)
    later_pattern = pattern_of(later_rows)
    is_smaller = count * pattern.fill < later_count * later_pattern.fill
    if _NOTES_TITLE.fullmatch(title) and (is_smaller or not pattern.numbers):
        return True
    later_names = {header_key(cell) for index in find_head(later_rows).header for cell in later_rows[index][1]} - {""}
    first_cells = {header_key(cell) for _, cells, _ in rows[find_head(rows).first_example :] for cell in cells[:2]}
    if len(later_names & first_cells) > max(1, len(later_names) / 2):
        return True
    is_mostly_text = 2 * count < len(rows) or (not is_text and not pattern.numbers and bool(later_pattern.numbers))
    return is_mostly_text and is_smaller and len(rows) < SHEET_SAMPLE_ROWS and pattern.fill <= 3
