"""The results that the gateway passes on to the page. This imports no reader and no torch."""

from __future__ import annotations

from typing import Any, Literal

from msgspec import Struct

ColumnRole = Literal["", "input", "category", "class", "number"]
"""A column is not used, is a numeric or a categorical input, or is the target of a classification or a regression."""


class GraphData(Struct, kw_only=True):
    """A dataset's first rows, and the model that it needs. With a `problem`, the shapes are not known."""

    columns: list[str] = []
    roles: list[ColumnRole] = []
    rows: list[list[str]] = []
    guessed_settings: dict[str, Any] = {}  # The shapes apply once these are added to the settings.
    training_settings: dict[str, Any] = {}  # a starting point for a small model
    examples: int = 0
    input_shape: list[int] = []
    input_dtype: str = "float32"
    outputs: int | None = None
    classes: list[str] = []  # the first ones
    is_images: bool = False
    rows_without_target: int = 0
    target_markers: list[str] = []  # those among the target's classes that may also be gaps, such as NA
    sheet: str = ""  # the one that is read, if the file is a workbook
    sheets: list[str] = []
    holds_texts: bool = False  # Whether it rather suits a fine-tuning.
    notes: list[str] = []
    preparation_notes: list[str] = []  # those of `notes` that say how columns become a model's input
    warnings: list[str] = []  # about inputs that give the target away
    problem: str = ""


class TrialPrediction(Struct, kw_only=True):
    """The prediction for one example, with the probability of a class."""

    place: str
    value: str
    probability: float | None = None
    id: str = ""  # the row's cell in the trial's `id_column`


class ModelTrial(Struct, kw_only=True):
    """The first predictions, and all `count` of them as CSV, followed by the columns of a given table."""

    predictions: list[TrialPrediction]
    count: int
    csv: str
    notes: list[str]
    category_notes: list[str] = []  # those of `notes` that list a column's unknown categories
    id_column: str = ""  # the given table's column that names its rows, if it has one
