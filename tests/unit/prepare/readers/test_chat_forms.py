"""Every form of a conversation, from every kind of source, gives the tokens of the same messages."""

import csv
import json

import pytest

from cyxnode.prepare.datasets.notes import DataWarning
from cyxnode.prepare.readers.load import load
from cyxnode.protocol.errors import LocalError
from support.models.chat_tokenizers import assistant, tokenizer_of, trained_texts, user

datasets = pytest.importorskip("datasets")
pytest.importorskip("transformers")

Q = 'Where, "exactly"?\n\nÅbo'
A = "  North;\nthen west. "
SYSTEM = {"role": "system", "content": "Be brief"}
PLAIN = [user(Q), assistant(A)]
EARLIER = [user("Hi"), assistant("Hello")]
TOOL = {"name": "tide", "description": "Reads the table", "parameters": {"type": "object"}}
CALL = {"name": "tide", "arguments": {"port": "north"}}
CALLING = [
    user(Q),
    assistant("", tool_calls=[{"type": "function", "function": CALL}]),
    {"role": "tool", "content": '{"hour": 6}'},
    assistant(A),
]


def sharegpt(*turns):
    return [{"from": role, "value": text} for role, text in turns]


def parts(*texts):
    return [{"type": "text", "text": text} for text in texts]


FORMS = {  # the record, its messages, and how many answers are trained
    "messages": ({"messages": PLAIN}, PLAIN, 1),
    "capitals": ({"Messages": [{"role": "User", "content": Q}, {"role": "ASSISTANT", "content": A}]}, PLAIN, 1),
    "parts": ({"messages": [user(parts(Q[:4], Q[4:])), assistant(parts(A))]}, PLAIN, 1),
    "weights": ({"messages": [user("Hi"), assistant("Hello", weight=0), *PLAIN]}, EARLIER + PLAIN, 1),
    "sharegpt": ({"system": "Be brief", "conversations": sharegpt(("human", Q), ("gpt", A))}, [SYSTEM, *PLAIN], 1),
    "sharegpt with tools": (
        {
            "conversations": sharegpt(
                ("human", Q), ("function_call", json.dumps(CALL)), ("observation", '{"hour": 6}'), ("gpt", A)
            ),
            "tools": json.dumps([TOOL]),
        },
        CALLING,
        2,
    ),
    "tools": ({"messages": CALLING, "tools": [{"type": "function", "function": TOOL}]}, CALLING, 2),
    "alpaca": ({"instruction": 'Where, "exactly"?', "input": "Åbo", "output": A}, PLAIN, 1),
    "alpaca with history": (
        {"instruction": Q, "input": "", "output": A, "history": [["Hi", "Hello"]]},
        EARLIER + PLAIN,
        2,
    ),
    "completion": ({"prompt": Q, "completion": A}, PLAIN, 1),
    "conversational completion": ({"prompt": [*EARLIER, user(Q)], "completion": [assistant(A)]}, EARLIER + PLAIN, 1),
}


def written(path, text):
    path.write_text(text, encoding="utf-8")
    return path


def as_csv(records, folder):
    with (folder / "chats.csv").open("w", newline="", encoding="utf-8-sig") as file:
        writer = csv.writer(file, delimiter=";")
        writer.writerow(records[0])
        writer.writerows([cell if isinstance(cell, str) else json.dumps(cell) for cell in r.values()] for r in records)
    return folder / "chats.csv"


def as_parquet(records, folder):
    import pyarrow.parquet

    pyarrow.parquet.write_table(pyarrow.Table.from_pylist(records), folder / "chats.parquet")
    return folder / "chats.parquet"


def as_pandas_csv(records, folder):
    import pandas

    pandas.DataFrame(records).to_csv(folder / "chats.csv")
    return folder / "chats.csv"


def as_hub_parquet(records, folder):
    datasets.Dataset.from_list(records).to_parquet(folder / "chats.parquet")
    return folder / "chats.parquet"


SOURCES = {
    "jsonl": lambda records, folder: written(folder / "chats.jsonl", "\r\n".join(map(json.dumps, records))),
    "json": lambda records, folder: written(folder / "chats.json", json.dumps(records)),
    "array as jsonl": lambda records, folder: written(folder / "chats.jsonl", json.dumps(records, indent=1)),
    "indented": lambda records, folder: written(folder / "c.json", "\n".join(json.dumps(r, indent=2) for r in records)),
    "csv": as_csv,
    "pandas csv": as_pandas_csv,
    "parquet": as_parquet,
    "hub parquet": as_hub_parquet,
    "list": lambda records, _: records,
    "generator": lambda records, _: iter(records),
    "dataset": lambda records, _: datasets.Dataset.from_list(records),
    "data frame": lambda records, _: datasets.Dataset.from_list(records).to_pandas(),
}


@pytest.mark.slow
@pytest.mark.parametrize("source", SOURCES)
def test_all_forms_give_the_templates_tokens(source, tmp_path):
    tokenizer = tokenizer_of("qwen2_5")
    for form, (record, messages, answers) in FORMS.items():
        columns = load(SOURCES[source]([record, record], tmp_path), tokenizer=tokenizer)
        tools = [{"type": "function", "function": TOOL}] if "tools" in record else None
        prompt = tokenizer.apply_chat_template(messages[:-1], tools=tools, add_generation_prompt=True)["input_ids"]
        expected = prompt + tokenizer.encode(f"{A}<|im_end|>\n")  # The first space must not merge with the prompt.
        assert columns["input_ids"].tolist() == [expected] * 2, form
        texts = trained_texts(tokenizer, columns["labels"][1].tolist())
        assert (len(texts), texts[-1]) == (answers, f"{A}<|im_end|>\n"), form


def test_arrow_does_not_add_one_calls_arguments_to_another(tmp_path):
    tokenizer = tokenizer_of("qwen2_5")
    records = [
        {"messages": [user("Q"), assistant("", tool_calls=[{"name": "f", "arguments": {key: "x"}}])]} for key in "ab"
    ]
    with pytest.warns(DataWarning, match="a null is removed"):  # Without schemas, it could have been an argument.
        columns = load(as_parquet(records, tmp_path), tokenizer=tokenizer)
    assert columns == load(records, tokenizer=tokenizer)


def test_a_space_after_each_comma_is_not_part_of_the_text(tmp_path):
    tokenizer = tokenizer_of("smollm2")
    path = written(tmp_path / "chats.csv", 'prompt, completion\nQ, "A, B"\n')
    assert load(path, tokenizer=tokenizer) == load([{"prompt": "Q", "completion": "A, B"}], tokenizer=tokenizer)


def test_a_dataset_keeps_its_validation_split_and_unused_columns_are_named():
    train, test = (datasets.Dataset.from_list([{"messages": PLAIN, "id": 1}] * count) for count in (3, 2))
    with pytest.warns(DataWarning, match="columns without a role are not used: 'id'"):
        columns = load(datasets.DatasetDict(train=train, test=test), tokenizer=tokenizer_of("smollm2"))
    assert (columns.rows, columns.held_out) == (5, 2)


def test_tokenized_data_is_not_read_as_conversations():
    rows = [{"input_ids": [1, 2], "labels": [1, 2]}]
    for source in (rows, datasets.Dataset.from_list(rows)):
        assert load(source, tokenizer=tokenizer_of("smollm2"))["input_ids"].tolist() == [[1, 2]]


@pytest.mark.parametrize(
    ("record", "problem"),
    [
        ({"title": "Hi"}, "has no messages, only title"),
        ({"prompt": "Q", "chosen": "A", "rejected": "B"}, "is preference data"),
        ({"prompt": "Q", "completion": "A", "label": False}, "is preference data"),
        ({"prompt": "Q", "completion": 1.5}, "completion is float"),
        ({"messages": PLAIN, "images": ["cat.png"]}, "has the column images"),
        ({"messages": PLAIN, "weight": 2}, "a weight for the whole conversation"),
        ({"messages": [SYSTEM, *PLAIN], "system": "Other"}, "a different system message"),
        ({"messages": [user(Q), assistant(A, weight=0.5)]}, "message 2 has the weight 0.5"),
        ({"messages": [user(Q), assistant(A, weight=0)]}, "has no answer to learn"),
        ({"messages": [user(Q, weight=1), assistant(A)]}, "only answers are trained"),
        ({"messages": [user([{"type": "image_url", "image_url": {}}]), assistant(A)]}, "part of type 'image_url'"),
        ({"prompt": "Q", "completion": "cut \ud83d"}, "half of a surrogate pair"),
        ({"messages": [user(Q), assistant(None)]}, "message 2 has no text"),
        ({"messages": [user(Q), assistant("", tool_calls=[{"name": "f", "arguments": "{"}])]}, "not a JSON object"),
        ({"messages": PLAIN, "tools": [{"type": "function"}]}, "a tool without a name"),
    ],
)
def test_what_cannot_be_trained_is_refused_with_its_line(record, problem, tmp_path):
    path = written(tmp_path / "chats.json", f"[\n{json.dumps({'messages': PLAIN})},\n\n{json.dumps(record)}\n]")
    with pytest.raises(LocalError, match=f"line 4.*{problem}"):
        load(path, tokenizer=tokenizer_of("qwen2_5"))


@pytest.mark.parametrize(
    ("name", "text", "problem"),
    [
        ("chats.json", '[{"prompt": "Q", "completion": "A"},', "the array does not end"),
        ("chats.json", "[]", "has no examples"),
        ("chats.csv", "prompt,completion\nQ,A\nQ,yes, and more\n", "line 3 has 3 cells"),
        ("chats.csv", 'prompt,completion\nQ,A\nQ,"open\nQ,A\n', "line 3 cannot be read: a quote opens a cell"),
        ("chats.parquet", "not Parquet", "cannot be read"),
    ],
)
def test_damaged_files_are_refused(name, text, problem, tmp_path):
    with pytest.raises(LocalError, match=problem):
        load(written(tmp_path / name, text), tokenizer=tokenizer_of("smollm2"))
