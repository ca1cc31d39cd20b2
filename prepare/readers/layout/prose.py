"""Tells a table from prose, for files whose names say little."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence

from ..file_options import SPACES, WIDE_SPACES
from .cells import cell_at, pattern_of
from .header import find_head
from .separator import find_separator, sample_rows

_FOOTER_LINES = 4
_NAME = re.compile(r"\S{1,30}( \S{1,20}){0,3}(?<![.!?:])")


def holds_table(lines: Sequence[str]) -> bool:
    """Return whether lines are a table. Verses, dialogues and lists can have equally many commas or tabs too."""
    if (separator := find_separator(lines, is_text=False)) is None or not (rows := sample_rows(lines, separator)):
        return False
    head = find_head(rows)
    pattern = pattern_of(rows)
    top_rows = [cells for _, cells, _ in rows[: head.first_example]]
    records = [cells for _, cells, _ in rows[head.first_example :] if cells not in top_rows]
    width, count = max(Counter(map(len, records)).items(), key=lambda item: item[1], default=(0, 0))
    others_max = count / 4 + (_FOOTER_LINES if pattern.numbers and head.header else 0)
    if min(pattern.fill, width, count) < 2 or len(records) - count > others_max or head.header.start > max(count, 20):
        return False
    if separator in (SPACES, WIDE_SPACES):  # A word that never changes, as in "2 plus 3 is 5", belongs to a sentence.
        word_columns = ({cell_at(cells, place) for cells in records} for place in pattern.labels - pattern.values)
        return all(len(texts) > 1 for texts in word_columns) or "  " in lines[-1].strip()
    is_punctuation = separator in ",;" and all(line.count(f"{separator} ") == line.count(separator) for line in lines)
    columns = [[cell_at(cells, place) for cells in records] for place in range(width)]
    has_short_cells = all(len(" ".join(column).split()) <= 3 * len(column) for column in columns)
    if pattern.values and (has_short_cells or len(pattern.values) > 1):
        return True
    names = [cell.strip() for index in head.header for cell in rows[index][1] if cell.strip()]
    has_names = len(names) >= width - 1 and len(names) > 1 and all(map(_NAME.fullmatch, names))
    has_names = has_names and names[0] not in columns[0]  # In a dialogue, it is the first speaker.
    return not is_punctuation and (has_names or (has_short_cells and width > 2))
