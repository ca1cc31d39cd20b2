"""The advice that the readers really give reaches the studio without flags."""

import pandas as pd
import pytest

from cyxnode.gateway.studio.wording import without_flags
from cyxnode.prepare.editor.describing import describe_data
from cyxnode.prepare.readers.chat_records import read_records
from cyxnode.prepare.readers.row_rules import NO_RULES
from cyxnode.prepare.spec import GraphSpec
from cyxnode.protocol.errors import LocalError


@pytest.mark.parametrize(
    ("row", "advice"),
    [
        ({"text": "Fine.", "sentiment": "good"}, "choose its role: Answer to learn it, or Not used"),
        ({"Ticket": "Where?", "Reply": "Here."}, "choose the role of each column; or name the columns prompt and"),
        ({"Our ticket; it's": "Where?", "a, b": "Here."}, "choose the role of each column; or name the columns"),
    ],
)
def test_a_choice_of_roles_names_the_selectors(row, advice):
    with pytest.raises(LocalError) as refusal:
        list(NO_RULES.checked(read_records([row]), "data", asks=True))
    assert "--columns" in refusal.value.fix
    assert without_flags(refusal.value.fix).startswith(advice)


@pytest.mark.parametrize(
    ("columns", "advice"),
    [
        ({"size": range(40), "kind": ["a", "b", "a", ""] * 10}, "or leave such rows out)"),
        ({"size": [*range(39), "12x"], "kind": ["a", "b"] * 20}, "choose the role Category"),
    ],
)
def test_a_problem_of_a_table_names_no_flag(tmp_path, columns, advice):
    pd.DataFrame(columns).to_csv(tmp_path / "table.csv", index=False)
    problem = describe_data(GraphSpec(dataset_uri=str(tmp_path / "table.csv"))).problem
    assert "--" in problem
    assert advice in without_flags(problem) and "--" not in without_flags(problem)


@pytest.mark.parametrize("cells", [["01/02/2024", "03/04/2024"], ["1.250", "3,500"]])
def test_the_advice_to_name_a_locale_names_its_field(tmp_path, cells):
    pd.DataFrame({"cell": cells * 20, "kind": ["a", "b"] * 20}).to_csv(tmp_path / "table.csv", index=False)
    report = describe_data(GraphSpec(dataset_uri=str(tmp_path / "table.csv"), inputs=["cell"], target="kind"))
    text = " ".join([report.problem, *report.notes])
    assert "?locale=" in text
    assert "under How the file is read" in without_flags(text) and "?locale=" not in without_flags(text)


def test_a_cell_that_looks_like_a_flag_is_quoted_as_it_is():
    note = "line 3 has '--skip' in column 'a--b'"
    assert without_flags(note) == note


@pytest.mark.parametrize(
    ("advice", "wording"),
    [
        (
            "add ?hidden=exclude to the file's name for the visible rows, or ?hidden=include for all",
            "under How the file is read, choose Hidden rows “exclude” for the visible rows, "
            "or Hidden rows “include” for all",
        ),
        (
            "if not, add ?rows=2-9,11- to the file's name; or fill it in",
            "if not, under How the file is read, choose Data rows “2-9,11-”; or fill it in",
        ),
        ("leave them out with ?rows=", "leave them out with Data rows (under How the file is read)"),
        ("sales.csv?rows=5- has '?sheet=a' in line 5", "sales.csv?rows=5- has '?sheet=a' in line 5"),
    ],
)
def test_an_option_of_a_file_is_named_by_its_field(advice, wording):
    assert without_flags(advice) == wording
