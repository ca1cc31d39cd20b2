"""Tells a table of texts, which a language model learns, from one of numbers and categories, which a graph learns."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from itertools import islice
from typing import Any, Literal

from ...protocol.errors import LocalError
from .chat_records import read_records
from .record import is_blank, plain_value
from .role_guesses import layout_roles

TableKind = Literal["texts", "values", "unclear"]
VALUES_ADVICE = "to predict a column from numbers and categories, open the file in the studio's model editor"
_WORD = re.compile(r"[\u0e00-\u0eff]{1,4}|[\u3040-\u9fff]{1,2}|[^\s\u0e00-\u0eff\u3040-\u9fff]+")  # also without spaces
_VALUE = re.compile(r"[^\d\s]{0,4}\s?[-+]?\d[\d\s.,:/'T-]*[^\d\s]{0,4}")  # such as $9.50, 4 %, 12 kg or a date
_PROMPT_ROLES = ("prompt", "messages", "rejected")
_SAMPLED_ROWS = 200
_CATEGORY_WORDS_MAX = 3  # on average
_NUMBER_COLUMNS_MIN = 3  # So many columns of numbers or dates outweigh a short text, as in a bank's export.
_NUMBERS_MIN_SHARE = 0.8  # The other cells may be markers for gaps.


def source_kind(content: Any) -> TableKind:
    """Return what an opened source mostly holds. It is unclear for one that cannot be read as rows."""
    rows = list[Any]()
    with suppress(LocalError, RecursionError):  # The screen that reads the whole source reports them.
        for record in islice(read_records(content, lambda error: None), _SAMPLED_ROWS):
            rows.append(plain_value(record.value))
    return table_kind([row if isinstance(row, Mapping) else {"messages": row} for row in rows])


def table_kind(rows: Sequence[Mapping[str, Any]]) -> TableKind:
    """Return what a table's first rows mostly hold, by comparing a row's words of free text with its other cells.

    A list of passengers has a name of four words beside eight numbers and categories, so it holds values. A review of
    fifty words beside a date and a rating is a text. Columns with the names of a known layout decide at once.
    """
    columns = dict[str, list[Any]]()
    for row in rows:
        for name, cell in row.items():
            if not is_blank(cell):
                columns.setdefault(str(name), []).append(cell)
    texts = {name: [str(cell).strip() for cell in cells] for name, cells in columns.items()}
    prompts = {name for row in rows for name, role in layout_roles(row).items() if role in _PROMPT_ROLES}
    if not all(_are_numbers(texts.get(name, ())) for name in prompts):
        return "texts"
    if any(isinstance(cells[0], list | Mapping | bytes) for cells in columns.values()):
        return "unclear"
    free_texts = [cells for cells in texts.values() if not (_are_numbers(cells) or _are_categories(cells))]
    value_count = len(texts) - len(free_texts)
    words_per_row = sum(map(_word_count, free_texts)) / max(len(rows), 1)
    if value_count >= max(words_per_row, 2):
        return "values"
    if words_per_row > 2 * value_count:
        return "texts"
    return "values" if sum(map(_are_numbers, texts.values())) >= _NUMBER_COLUMNS_MIN else "unclear"


def _are_numbers(cells: Sequence[str]) -> bool:
    return sum(bool(_VALUE.fullmatch(cell)) for cell in cells) >= _NUMBERS_MIN_SHARE * len(cells)


def _are_categories(cells: Sequence[str]) -> bool:
    return 2 * len(set(cells)) <= len(cells) and _word_count(cells) <= _CATEGORY_WORDS_MAX * len(cells)


def _word_count(cells: Sequence[str]) -> int:
    return sum(len(_WORD.findall(cell)) for cell in cells)
