"""Finds the notes or the second table below a table, in its last rows.

Such a footer is set apart by a blank line, is not as wide as the table, or has words where the table has values.
A row of the table's width that fits, directly below the others, is an example with gaps whatever it says.
"""

from __future__ import annotations

from collections.abc import Sequence

from .cells import (
    NAME_WORDS_MAX,
    SHORT_TABLE_ROWS,
    Row,
    cell_at,
    filled_places,
    follows_blank,
    is_double_spaced,
    is_value,
    keys_of,
)
from .table import Layout

TAIL_ROWS = 128  # A footer of more rows is not found.
_FENCE = "```"  # Chatbots put a table between two such lines.


def footer_start(rows: Sequence[Row], layout: Layout) -> int:
    """Return the index from which a table's last rows are notes or another table. The first row is neither."""
    if keys_of(rows[-1][1]) == (_FENCE,) and any(keys[0].startswith(_FENCE) for keys in layout.top_rows):
        return len(rows) - 1
    if len(layout.places) == 1:
        return len(rows)
    is_spaced = is_double_spaced(rows)
    apart = [index for index in range(1, len(rows)) if not is_spaced and follows_blank(rows[index - 1], rows[index])]
    end = next((index for index in apart if _heads_another_table(rows[index][1], layout)), len(rows))
    start = end
    while start > 1 and _is_unusual(rows[start - 1][1], rows[: start - 1], layout):
        start -= 1
    notes = (index for index in range(start, end) if _is_note(rows[index][1], index in apart, len(rows), layout))
    return next(notes, end)


def _heads_another_table(cells: Sequence[str], layout: Layout) -> bool:
    has_names = layout.pattern.count(cells)[1] > 1 and not any(map(is_value, cells))
    return has_names and keys_of(cells) not in layout.top_rows


def _is_unusual(cells: Sequence[str], rows_above: Sequence[Row], layout: Layout) -> bool:
    """Return whether a row does not fit, or has many gaps and a text that no example above it has."""
    if layout.is_misshapen(cells) or layout.pattern.count(cells)[1]:
        return True
    examples = [other for _, other, _ in rows_above if layout.pattern.is_wide(other)]
    return not layout.pattern.is_wide(cells) and not all(
        any(cell_at(other, place) == cell_at(cells, place) for other in examples) for place in filled_places(cells)
    )


def _is_note(cells: Sequence[str], is_apart: bool, row_count: int, layout: Layout) -> bool:
    """Return whether an unusual row is a note, and not an example with gaps or a mistake."""
    values, words = layout.pattern.count(cells)
    first_text = cell_at(cells, filled_places(cells)[0])
    is_narrow = layout.is_misshapen(cells) and len(cells) < layout.width
    if values:  # such as "Updated:", "2024-05-01"
        is_detail = first_text.endswith(":") and (is_narrow or (words > 0 and not layout.pattern.is_wide(cells)))
        return is_detail or (is_apart and words > 0 and not is_value(first_text))
    if is_apart:
        return True
    if layout.is_text and not layout.pattern.values:
        return False  # It may be the rest of a text with a line break, which is refused.
    is_group = " " not in first_text and any(map(str.isdigit, first_text))  # such as 65+
    if words and not is_group and row_count > SHORT_TABLE_ROWS and (is_narrow or not layout.pattern.is_wide(cells)):
        return True
    # In a table of two columns, a lone word may be a row that was cut off.
    is_phrase = ":" in first_text or not first_text[0].isalnum() or len(first_text.split()) > NAME_WORDS_MAX
    return is_narrow and len(cells) == 1 and (len(layout.places) > 2 or is_phrase)
