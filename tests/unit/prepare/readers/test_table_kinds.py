"""Which tables hold texts for a language model, and which hold numbers and categories for a graph."""

import pandas as pd
import pytest

from cyxnode.prepare.readers.table_kinds import source_kind

ROWS = range(40)
NUMBERS = [17 * row % 101 for row in ROWS]
CLASSES = ["red", "dark green"] * 20


def texts(pattern):
    return [pattern.format(row) for row in ROWS]


TABLES = {
    "houses": ("values", {"street": CLASSES, "rooms": NUMBERS, "price": texts("$1,{:03}.50")}),
    "two numbers": ("values", {"input": NUMBERS, "output": texts("{},5")}),
    "only categories": ("values", {"cap": CLASSES, "odor": CLASSES[::-1], "class": ["e", "p"] * 20}),
    "dates and gaps": ("values", {"day": texts("2024-01-01 10:{:02}"), "share": [*texts("{} %")[2:], "..", "n.a."]}),
    "counted messages": ("values", {"plan": CLASSES, "messages": NUMBERS, "churn": [0, 1] * 20}),
    "passengers": (
        "values",
        {"name": texts("Braund{}, Mr. Owen Harris"), "sex": CLASSES} | dict.fromkeys("abcd", NUMBERS),
    ),
    "payments": (
        "values",
        {"purpose": texts("Card payment FE/{} at the corner shop"), "day": texts("01.02.20{:02}")}
        | {"amount": texts("-{},50"), "balance": NUMBERS, "currency": ["EUR"] * 40},
    ),
    "a known layout": ("texts", {"question": texts("{}+2=?"), "answer": NUMBERS, "level": NUMBERS, "topic": CLASSES}),
    "other names": ("texts", {"Nr": ROWS, "Anfrage": texts("Wo bleibt Paket {}?"), "Text": texts("Es kommt am {}.")}),
    "reviews": ("texts", {"stars": NUMBERS, "shop": CLASSES, "review": texts("I ordered {} of them, and all broke.")}),
    "word pairs": ("texts", {"english": texts("house{}boat"), "german": texts("Haus{}boote")}),
    "no spaces": ("texts", {"番号": ROWS, "文": texts("第{}号店の営業時間を教えてください"), "種類": CLASSES}),
    "repeated answers": ("texts", {"a": ["When do you open today?"] * 40, "b": ["We open at nine sharp."] * 40}),
    "short titles": ("unclear", {"id": ROWS, "title": texts("Red shoes size{}x"), "group": CLASSES}),
    "one column": ("unclear", {"amount": NUMBERS}),
}


@pytest.mark.parametrize("suffix", ["csv", "jsonl"])
@pytest.mark.parametrize("name", TABLES)
def test_a_table_is_known_by_its_cells(tmp_path, name, suffix):
    kind, columns = TABLES[name]
    frame = pd.DataFrame(columns)
    path = tmp_path / f"table.{suffix}"
    frame.to_csv(path, index=False) if suffix == "csv" else frame.to_json(path, orient="records", lines=True)
    assert source_kind(path) == kind


@pytest.mark.parametrize(
    ("name", "content", "kind"),
    [
        ("chats.jsonl", '{"messages": [{"role": "user", "content": "1"}], "a": 1, "b": 2}', "texts"),
        ("mixed.jsonl", '{"prompt": "Hi", "completion": "Ho"}\n' * 2 + '{"messages": 3}', "texts"),
        ("book.txt", "It was a bright and cold day.", "texts"),
        ("pixels.jsonl", '{"x": [1, 2, 3], "y": 1, "z": 2}', "unclear"),
        ("empty.csv", "", "unclear"),
        ("damaged.parquet", "no table", "unclear"),
    ],
)
def test_other_files_are_never_taken_for_values(tmp_path, name, content, kind):
    (tmp_path / name).write_text(content)
    assert source_kind(tmp_path / name) == kind
