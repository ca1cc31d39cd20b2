"""Finds the classes that release 0.8.0 may not have seen, since it took their rows for totals or notes.

Its guesses are gone, so it is not known whether it did. One class more would shift the numbers of all later ones.
"""

from __future__ import annotations

import re
from collections import Counter, deque
from collections.abc import Mapping, Sequence

from ...protocol.errors import LocalError
from ..datasets.cell_numbers import number_kind
from ..readers.column_types.text_table import TextTable
from ..readers.rows.total_labels import is_label

_LAST_ROWS = 8
_MEAN = re.compile(
    r"average|mean|avg|durchschn|mittelw|moyenne|m[eé]di[ao]|gemidd|průměr|średnia|среднее|平均|평균", re.I
)
_NOTE = re.compile(r"[*†‡©¹²³※#%]|//|[-_=]{3}|\(?[\da-z]\)\s|\[\d\]|\(\d+ rows?|[^\W\d]+\s?[:\N{FULLWIDTH COLON}]")
_YEAR = re.compile(r"(19|20)\d\d")


def check_classes_are_certain(table: TextTable, classes: Mapping[str, Counter[str]]) -> None:
    """Raise LocalError if the number of a class depends on rows that may have been left out."""
    rows = _doubtful_rows(table) if classes else {}
    for name, counts in classes.items():
        column = {line: cells[table.names.index(name)] for line, cells in rows.items()}
        certain_counts = counts - Counter(column.values())
        last_class = max(certain_counts, default="")
        for line, label in column.items():
            if label not in certain_counts and label < last_class:
                message = (
                    f"these weights of an earlier release do not record their classes, and it may have left out "
                    f"{table.place_word} {line} as a total or a note; {label[:40]!r} in column {name!r} would then "
                    "be no class"
                )
                fix = "add ?rows= with the rows that it has learnt to the job file's data, such as 2-; or train again"
                raise LocalError(message, field=table.source, fix=fix)


def _doubtful_rows(table: TextTable) -> dict[int, Sequence[str]]:
    """Return the rows with a word for a sum, a first row of years or signs, and last rows of means or notes."""
    rows = dict[int, Sequence[str]]()
    last_rows = deque[tuple[int, Sequence[str]]](maxlen=_LAST_ROWS)
    for lines, columns in table.batches(table.names):
        texts = {text for column in columns.values() for text in column.unique().to_pylist()}
        sum_labels = {text for text in texts if is_label(text) and not _MEAN.search(text)}
        for line, *cells in zip(lines.tolist(), *(columns[name].to_pylist() for name in table.names), strict=True):
            if not sum_labels.isdisjoint(cells) or (not last_rows and _may_be_header(cells)):
                rows[line] = cells
            last_rows.append((line, cells))
    return rows | {line: cells for line, cells in last_rows if _may_be_footer(cells)}


def _may_be_header(cells: Sequence[str]) -> bool:
    values = [cell for cell in cells if number_kind(cell) or not any(map(str.isalnum, cell))]
    return any(values) and all(_YEAR.fullmatch(cell) or not number_kind(cell) for cell in values)


def _may_be_footer(cells: Sequence[str]) -> bool:
    filled = [cell for cell in cells if cell]
    return 2 * len(filled) <= len(cells) or any(map(is_label, filled)) or bool(_NOTE.match(filled[0]))
