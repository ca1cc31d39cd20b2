"""`cyxnode data`: from adding to removing, and what it refuses."""

from __future__ import annotations

import json
from pathlib import Path

import numpy as np
import pytest

from support.harness.command_line import Command, refused

TABLE = "area,rooms,town\n50.5,2,Ulm\n70,,Bonn\n81.25,4,Ulm\n"


@pytest.fixture
def homes(tmp_path: Path) -> Path:
    path = tmp_path / "My homes.csv"
    path.write_text(TABLE)
    return path


def test_a_dataset_is_added_listed_shown_and_removed(command: Command, home: Path, homes: Path) -> None:
    assert "cyxnode data add" in command("data", "ls").out
    assert command("data", "add", str(homes)).out.startswith("added My-homes\n3 examples, ")
    homes.unlink()
    (listed,) = map(json.loads, command("data", "ls", "--json").out.splitlines())
    assert (listed["name"], listed["examples"], listed["from"]) == ("My-homes", 3, str(homes))
    output = command("data", "show", "My-homes", "--verify", "--rows", "2").out.splitlines()
    assert [line.split() for line in output[1:4]] == [
        ["column", "type", "min", "max", "mean", "std", "missing", "classes"],
        ["area", "float64", "50.5", "81.25", "67.25", "12.7"],
        ["rooms", "float64", "2", "4", "3", "1", "1"],
    ]
    assert output[4].split() == ["town", "int64", "Bonn,", "Ulm"]
    assert [line.split() for line in output[6:]] == [["area", "rooms", "town"], ["50.5", "2", "Ulm"], ["70", "Bonn"]]
    facts = json.loads(command("data", "show", "My-homes", "--json").out)
    assert facts["columns"][0]["statistics"]["max"] == 81.25
    assert command("data", "rm", "My-homes").out == "removed My-homes\n"
    assert list((home / "datasets").iterdir()) == []


def test_an_exported_dataset_can_be_added_again(command: Command, homes: Path, tmp_path: Path) -> None:
    command("data", "add", str(homes), "--name", "homes", "--columns", "town, area")
    original_lines = command("data", "show", "homes").out.splitlines()[1:]
    for ending in (".csv", ".parquet", ".npz"):
        assert json.loads(command("data", "get", "homes", str(tmp_path / f"copy{ending}"), "--json").out)["bytes"]
        assert command("data", "add", str(tmp_path / f"copy{ending}"), "--name", f"from{ending}").code == 0
        assert command("data", "show", f"from{ending}").out.splitlines()[1:] == original_lines


def test_a_text_is_cut_into_windows_of_the_given_size(command: Command, tmp_path: Path) -> None:
    (tmp_path / "poem.txt").write_text("Rain on the river. " * 9)
    added = json.loads(command("data", "add", str(tmp_path / "poem.txt"), "--window", "16", "--json").out)
    assert [column["shape"] for column in added["columns"]] == [[16], [16]]


def test_bad_names_sources_and_export_formats_are_refused(
    command: Command, home: Path, homes: Path, tmp_path: Path
) -> None:
    command("data", "add", str(homes), "--name", "homes")
    refused(command("data", "add", str(homes), "--name", "homes"), "name", "cyxnode data rm homes")
    refused(command("data", "add", str(homes), "--name", "../x"), "name", "is not a valid name")
    refused(command("data", "add", str(homes), "--name", "x", "--columns", "cost"), str(homes), "no column 'cost'")
    refused(command("data", "add", "missing.csv"), "missing.csv", "does not exist")
    refused(command("data", "show", "other"), "name", "the datasets are homes")
    refused(command("data", "rm", "other"), "name", "the datasets are homes")
    refused(command("data", "get", "homes", str(homes)), str(homes), "already exists")
    refused(command("data", "get", "homes", str(tmp_path / "homes.xlsx")), str(tmp_path / "homes.xlsx"), ".parquet")
    np.savez(tmp_path / "images.npz", x=np.zeros((3, 4, 4), np.uint8))
    command("data", "add", str(tmp_path / "images.npz"))
    refused(
        command("data", "get", "images", str(tmp_path / "images.csv")), str(tmp_path / "images.npz"), "CSV cannot store"
    )
    assert not (tmp_path / "images.csv").exists()


def test_a_damaged_dataset_hides_no_other(command: Command, home: Path, homes: Path) -> None:
    for name in ("one", "two"):
        command("data", "add", str(homes), "--name", name)
    (home / "datasets" / "one" / "manifest.json").write_text("{}")
    listed = command("data", "ls").out.splitlines()
    assert "damaged" in listed[1]
    assert "area, rooms, town" in listed[2]
    column = home / "datasets" / "two" / "0000.column"
    column.write_bytes(column.read_bytes()[:-4] + b"\1\1\1\1")
    refused(command("data", "show", "two", "--verify"), str(home / "datasets" / "two"), "changed since it was added")
    assert command("data", "rm", "one").code == 0


def test_the_class_of_empty_cells_has_a_label(command, homes):
    homes.write_text(TABLE + "60,3,\n")
    assert "(empty), Bonn, Ulm" in command("data", "add", str(homes)).out
