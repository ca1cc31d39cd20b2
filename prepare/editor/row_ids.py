"""Finds the column by which a user knows a table's rows, so that predictions can be shown with it."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence

from ..datasets.preprocessing import Preprocessing
from .reports import ModelTrial
from .table_cells import ARRAY_CELL

_ID_NAME = re.compile(r"(?i:(.*[ _.-])?(id|key|uuid|no|nr)\.?|id[ _.-].*)|.*[a-z]I[dD]")


def add_row_ids(trial: ModelTrial, cells: Mapping[str, Sequence[str]], preprocessing: Preprocessing) -> None:
    """Give each prediction its row's id, if the table has a column in which all cells are filled and differ.

    The column has a name such as `Id` or `order_no`, or else is the first such one that the model does not use.
    """
    inputs = {column.name for column in preprocessing.columns}
    names = [name for name in cells if name != preprocessing.target.name and _are_ids(cells[name])]
    candidates = [name for name in names if _ID_NAME.fullmatch(name)] + [name for name in names if name not in inputs]
    if candidates:
        trial.id_column = candidates[0] or "Index"
        for prediction, cell in zip(trial.predictions, cells[candidates[0]], strict=False):
            prediction.id = cell


def _are_ids(cells: Sequence[str]) -> bool:
    return len({cell.strip() for cell in cells} - {"", ARRAY_CELL}) == len(cells)
