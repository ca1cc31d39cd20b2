"""Finds the column by which a user knows a table's rows, so that each prediction stands beside its id."""

from __future__ import annotations

import os
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from itertools import chain, islice
from pathlib import Path
from typing import Any

from ..datasets.dataset import MANIFEST
from ..datasets.store import resolve_source
from ..readers.identifiers import has_id_name
from ..readers.load import pieces
from ..readers.opening import opened
from ..readers.reading import ReadOptions
from ..readers.sources import is_instance
from .table_cells import ARRAY_CELL, stored_rows, table_rows

SAMPLED_ROWS = 1_000
_DISTINCT_SHARE_MIN = 0.75


@dataclass(frozen=True, slots=True)
class RowIds:
    """A table's column of ids, with each cell as it is written."""

    name: str
    cells: list[str]


def id_column(rows: Sequence[Mapping[str, str]], inputs: Collection[str], target: str | None) -> str | None:
    """Return the first column that the model does not use, and in which most cells are filled and differ.

    Among such columns, one with a name like `Id` or `order_no` comes first, even if it is an input.
    """
    names = dict.fromkeys(name for row in rows for name in row if _key(name) != _key(target or "\0"))
    candidates = [name for name in names if _are_ids([row.get(name, "") for row in rows])]
    unused_names = [name for name in candidates if _key(name) not in set(map(_key, inputs))]
    return next(chain(filter(has_id_name, candidates), unused_names), None)


def _key(name: str) -> str:
    return name.strip().lower()


def _are_ids(cells: Sequence[str]) -> bool:
    filled = [cell for cell in cells if cell.strip() not in ("", ARRAY_CELL)]
    return 2 * len(filled) > len(cells) and len(set(filled)) >= _DISTINCT_SHARE_MIN * len(filled)


def read_ids(
    source: Any, inputs: Collection[str], target: str | None, *, skips_empty_rows: bool = False
) -> RowIds | None:
    """Return the id of each example, or None if the source is no table with a column of ids. Raises LocalError."""
    source = resolve_source(source)
    if not inputs or not (isinstance(source, str | Path) or is_instance(source, "pandas", "DataFrame")):
        return None
    with opened(source) as content:
        if isinstance(content, str | Path) and os.path.isfile(Path(content, MANIFEST)):
            rows = stored_rows(next(pieces(content, ReadOptions(keeps_digits=True, skips_empty_rows=skips_empty_rows))))
        else:
            rows = table_rows(content, inputs, skips_empty_rows)
        first_rows = list(islice(rows, SAMPLED_ROWS))
        if (name := id_column(first_rows, inputs, target)) is None:
            return None
        return RowIds(name or "index", [row.get(name, "") for row in chain(first_rows, rows)])
