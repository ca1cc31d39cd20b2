"""Tests selecting input and target columns, and fitting the targets to the loss and the model's output."""

from __future__ import annotations

from typing import Any

import numpy as np
import pytest

from cyxnode.executor.data.columns import Columns
from cyxnode.prepare.datasets.targets import fit_targets, pair
from cyxnode.protocol.errors import LocalError

HOMES = Columns(
    {
        "area": np.array([50.5, 70, 33], np.float32),
        "rooms": np.array([2, 3, 1]),
        "street": np.array([0, 1, 2]),
        "town": np.array([1, 0, 1]),
        "plan": np.zeros((3, 8, 8), np.uint8),
        "age": np.array([1, np.nan, 3], np.float32),
    },
    "homes.csv",
    {"street": ("Elm", "Oak", "Rue"), "town": ("Bonn", "Ulm")},
    np.array([2, 3, 5]),
    in_lines=True,
)


def test_scalar_columns_are_stacked_and_an_array_column_is_used_alone() -> None:
    columns = pair(HOMES, "town", ["rooms", "area"])
    assert columns["x"].tolist() == [[2, 50.5], [3, 70], [1, 33]]
    assert (columns["y"].tolist(), columns.classes) == ([1, 0, 1], {"y": ("Bonn", "Ulm")})
    assert columns.as_tuple
    assert pair(HOMES, "rooms", ["plan"])["x"] is HOMES["plan"]


PAIRS: dict[str, tuple[str, list[str] | None, str]] = {
    "unknown": ("price", None, "no column 'price' (fix: it has area, rooms"),
    "itself": ("area", ["area"], "leaves no input columns to predict 'area' from"),
    "arrays among numbers": ("town", ["rooms", "plan"], "'plan' has examples of shape [8, 8]"),
    "missing number": ("town", ["rooms", "age"], "'age' has a missing value in line 3"),
    "names": ("town", ["rooms", "street"], "'street' has a different text in each row"),
}


@pytest.mark.parametrize(("target", "inputs", "message"), PAIRS.values(), ids=PAIRS)
def test_unusable_columns_are_refused(target: str, inputs: list[str] | None, message: str) -> None:
    with pytest.raises(LocalError) as caught:
        pair(HOMES, target, inputs)
    assert str(caught.value).startswith("homes.csv: ")
    assert message in str(caught.value)


def test_an_empty_target_is_named_by_its_line() -> None:
    columns = Columns({"x": np.arange(3), "y": np.array([1, 0, 1])}, classes={"y": ("", "cat")})
    with pytest.raises(LocalError, match="'y' is empty in row 2"):
        pair(columns, "y")


def fitted(y: Any, output: tuple[int, ...], aim: Any, **more: Any) -> Any:
    y = np.asarray(y)
    return fit_targets(Columns({"x": np.zeros(len(y)), "y": y}, **more), output, aim)["y"]


def test_target_dtype_and_shape_are_adapted_where_harmless() -> None:
    assert fitted([1, 2], (1,), "numbers").dtype == np.float32
    assert fitted([1, 2], (1,), "numbers").tolist() == [[1], [2]]
    assert fitted([[1.5], [2]], (), "numbers").tolist() == [1.5, 2]
    assert fitted([[1.0], [0.0]], (2,), "classes").tolist() == [1, 0]
    assert fitted([1, -100], (2,), "classes").tolist() == [1, -100]
    shares = np.array([[0.5, 0.5], [0, 1]], np.float32)
    assert fitted(shares, (2,), "classes") is shares


FITS: dict[str, tuple[Any, tuple[int, ...], str, str]] = {
    "count from 1": ([1, 2, 3], (3,), "classes", "from 1 to 3, but outputs count from 0: row 3 .*subtract 1"),
    "too many": ([0, 5, 1], (3,), "classes", "from 0 to 5: row 2 is out of range .* 3 outputs .*6 outputs"),
    "negative": ([0, -1], (3,), "classes", "row 2 .*number the classes from 0"),
    "numbers for classes": ([0, 1.5], (3,), "classes", r"has 1\.5 in row 2, but this loss expects class indices"),
    "other shape": ([[1.0, 2.0]], (3,), "numbers", r"targets of shape \[2\], but the model outputs \[3\]"),
}


@pytest.mark.parametrize(("y", "output", "aim", "message"), FITS.values(), ids=FITS)
def test_targets_that_do_not_fit_the_loss_are_refused(y: Any, output: tuple[int, ...], aim: str, message: str) -> None:
    with pytest.raises(LocalError, match=message):
        fitted(y, output, aim)


def test_class_names_are_refused_as_regression_targets() -> None:
    with pytest.raises(LocalError, match=r"targets are classes \(cat, dog"):
        fitted([0, 1], (1,), "numbers", classes={"y": ("cat", "dog")})
