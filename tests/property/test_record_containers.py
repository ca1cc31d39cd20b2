"""The same records give the same tokens from every container, and from every file that datasets or pandas writes.

Reading one set of records from all sources takes a second. Most tests therefore read fixed records with every awkward
fragment of text, and the soak tests read random ones.
"""

import json
import tempfile
import warnings
from pathlib import Path

import pytest
import torch
from hypothesis import HealthCheck, Phase, given, settings
from hypothesis import strategies as st

from support.models.chat_tokenizers import assistant, tokens_and_notes, user

datasets = pytest.importorskip("datasets")
pandas = pytest.importorskip("pandas")
pyarrow = pytest.importorskip("pyarrow")
pytest.importorskip("transformers")
pytestmark = pytest.mark.slow

FRAGMENTS = [*"a,;|\t\n\"'\\/ []{}é€😀\u2028", "\r\n", "None", "nan", "007", "1.0", "array(", "...", ", dtype=x", "} {"]
FRAGMENT_TEXTS = st.lists(st.sampled_from(FRAGMENTS), max_size=3).map("".join)
# In CSV, a text in quotes looks like the Json feature, which has its own test.
TEXTS = st.builds("{}x{}".format, FRAGMENT_TEXTS, FRAGMENT_TEXTS).filter(lambda text: not text.startswith('"'))
ARGUMENTS = {
    "port": st.tuples(st.just("string"), TEXTS),
    "depth": st.tuples(st.just("integer"), st.integers(-9, 9)) | st.tuples(st.just("number"), st.just(2.5)),
    "hours": st.tuples(st.just("array"), st.lists(st.integers(-99, 99), max_size=3)),
    "safe": st.tuples(st.just("boolean"), st.booleans()),
}


def chat(question, answer, earlier_answer):
    history = [] if earlier_answer is None else [user("Hi"), assistant(earlier_answer, weight=0)]
    return {"messages": [*history, user(question), assistant(answer)]}


def tool_chat(arguments):
    properties = {name: {"type": type_name} for name, (type_name, _) in arguments.items()}
    tool = {"name": "tide", "description": "Reads", "parameters": {"type": "object", "properties": properties}}
    call = {"name": "tide", "arguments": {name: value for name, (_, value) in arguments.items()}}
    messages = [user("Go"), {"role": "assistant", "tool_calls": [{"type": "function", "function": call}]}]
    return {"messages": messages, "tools": [{"type": "function", "function": tool}]}


def tool_chats(argument_count):
    names = st.lists(st.sampled_from(list(ARGUMENTS)), min_size=1, max_size=argument_count, unique=True)
    arguments = names.flatmap(lambda chosen: st.fixed_dictionaries({name: ARGUMENTS[name] for name in chosen}))
    return arguments.map(lambda values: tool_chat(dict(sorted(values.items()))))


def pair(question, answer):
    return {"prompt": [user(question)], "chosen": [assistant(answer)], "rejected": [assistant("No")]}


HISTORIES = st.lists(st.lists(TEXTS, min_size=2, max_size=2), max_size=2)
LAYOUTS = {
    "messages": st.builds(chat, TEXTS, TEXTS, st.none() | TEXTS),
    "alpaca": st.fixed_dictionaries(
        {"instruction": TEXTS, "input": st.none() | TEXTS, "output": TEXTS, "history": HISTORIES}
    ),
    "text": st.fixed_dictionaries({"text": TEXTS}),
    "pairs": st.builds(pair, TEXTS, TEXTS),
    "tools": tool_chats(1),
}
FIRST_TEXT, SECOND_TEXT = ("x".join(FRAGMENTS[start::2]) for start in (0, 1))
QUOTING_TEXT = '[x"\\\r\n,'
AWKWARD_RECORDS = {
    "messages": [chat(FIRST_TEXT, SECOND_TEXT, None), chat("007x1.0", QUOTING_TEXT, FIRST_TEXT)],
    "alpaca": [
        {"instruction": FIRST_TEXT, "input": None, "output": SECOND_TEXT, "history": []},
        {"instruction": "x", "input": QUOTING_TEXT, "output": "Nonex", "history": [[SECOND_TEXT, FIRST_TEXT]]},
    ],
    "text": [{"text": FIRST_TEXT}, {"text": SECOND_TEXT}],
    "pairs": [pair(FIRST_TEXT, SECOND_TEXT), pair(QUOTING_TEXT, "x")],
    "tools": [
        tool_chat({"port": ("string", FIRST_TEXT + SECOND_TEXT)}),
        tool_chat({"hours": ("array", [-99, 7])}),
        tool_chat({"depth": ("integer", -9)}),
    ],
}
examples = settings(
    max_examples=4, derandomize=True, suppress_health_check=[HealthCheck.too_slow], phases=[Phase.generate]
)  # Shrinking would take five minutes.


class SingleUseStream(torch.utils.data.IterableDataset):
    def __init__(self, records):
        self.records = iter(records)

    def __iter__(self):
        return self.records


def problems(notes):
    """Return the notes without their source and lines."""
    return [note.partition("): ")[2] for note in notes.splitlines()]


def written(write, path, **options):
    with warnings.catch_warnings(action="ignore"):  # pandas and pyarrow warn of each other's deprecations.
        write(str(path), **options)
    return path


def typed_sources(dataset, folder):
    """Return the containers and files that keep a dataset's features."""
    saved = written(dataset.save_to_disk, folder / "saved")
    return {
        "Dataset": dataset,
        **{f"{name} format": dataset.with_format(name) for name in ("numpy", "torch", "pandas", "arrow")},
        "DatasetDict": datasets.DatasetDict(train=dataset),
        "IterableDataset": dataset.to_iterable_dataset().with_format("torch"),
        "IterableDatasetDict": datasets.IterableDatasetDict(train=dataset.to_iterable_dataset()),
        "Arrow table": dataset.data.table,
        "to_parquet": written(dataset.to_parquet, folder / "dataset.parquet"),
        "save_to_disk": saved,
        "Arrow stream": next(saved.glob("*.arrow")),
    }


def untyped_sources(dataset, folder):
    return {
        "transform": dataset.with_transform(lambda rows: rows),
        "to_list": dataset.to_list(),
        "slice": dataset[:],
        "to_pandas": dataset.to_pandas(),
        "to_json": written(dataset.to_json, folder / "dataset.jsonl.gz", compression="gzip"),
        "to_csv": written(dataset.to_csv, folder / "dataset.csv"),
    }


def pandas_sources(records, folder):
    frame = pandas.DataFrame(records, index=[7, 2, 5][: len(records)])
    orients = ("records", "columns", "index", "split", "table")
    return {
        "DataFrame": frame,
        "nullable DataFrame": frame.convert_dtypes(),
        **{orient: written(frame.to_json, folder / f"{orient}.json", orient=orient) for orient in orients},
        "indented": written(frame.to_json, folder / "indented.json.zip", indent=2),
        "lines": written(frame.to_json, folder / "frame.jsonl.bz2", orient="records", lines=True, force_ascii=False),
        "pandas CSV": written(frame.to_csv, folder / "frame.csv"),
        "pandas TSV": written(frame.to_csv, folder / "frame.tsv.xz", sep="\t", index=False),
        "pandas Parquet": written(frame.to_parquet, folder / "frame.parquet"),
        "Feather": written(frame.to_feather, folder / "frame.feather"),
    }


def python_sources(records, folder):
    with pyarrow.output_stream(str(folder / "records.jsonl.zst")) as file:
        file.write("\n".join(map(json.dumps, records)).encode())
    return {
        "Zstandard": folder / "records.jsonl.zst",
        "tuple": tuple(records),
        "generator": iter(records),
        "torch Dataset": torch.utils.data.Subset(records, range(len(records))),
        "torch IterableDataset": SingleUseStream(records),
    }


def assert_same_tokens(records):
    expected, expected_notes = tokens_and_notes(records)
    dataset = datasets.Dataset.from_list(records)
    with tempfile.TemporaryDirectory() as directory:
        folder = Path(directory)
        sources = python_sources(records, folder) | pandas_sources(records, folder)
        sources |= typed_sources(dataset, folder) | untyped_sources(dataset, folder)
        for name, source in sources.items():
            tokens, notes = tokens_and_notes(source)
            assert tokens == expected, name
            assert problems(notes) == problems(expected_notes), name


@pytest.mark.parametrize("layout", LAYOUTS)
def test_every_container_gives_the_same_tokens(layout):
    assert_same_tokens(AWKWARD_RECORDS[layout])


@pytest.mark.long
@pytest.mark.soak
@pytest.mark.parametrize("layout", LAYOUTS)
@examples
@given(data=st.data())
def test_every_container_gives_the_same_tokens_for_random_records(layout, data):
    assert_same_tokens(data.draw(st.lists(LAYOUTS[layout], min_size=2, max_size=3)))


def assert_exact_calls(records, whole_column):
    records = [*records, tool_chat({"safe": (["boolean", "null"], None), "depth": ("number", 2.5)})]
    feature = datasets.Json() if whole_column else datasets.List(datasets.Json())
    dataset = datasets.Dataset.from_list(records, datasets.Features(messages=feature, tools=feature))
    expected = tokens_and_notes(records)
    with tempfile.TemporaryDirectory() as folder:
        for name, source in (typed_sources(dataset, Path(folder)) | untyped_sources(dataset, Path(folder))).items():
            assert tokens_and_notes(source) == expected, name


@pytest.mark.parametrize("whole_column", [False, True])
def test_the_json_feature_keeps_every_call_exact(whole_column):
    arguments = {"depth": ("integer", 2), "hours": ("array", []), "port": ("string", FIRST_TEXT + SECOND_TEXT)}
    assert_exact_calls([tool_chat(arguments | {"safe": ("boolean", False)})], whole_column)


@pytest.mark.long
@pytest.mark.soak
@examples
@given(st.lists(tool_chats(4), min_size=2, max_size=3), st.booleans())
def test_the_json_feature_keeps_random_calls_exact(records, whole_column):
    assert_exact_calls(records, whole_column)


AMBIGUOUS_ARGUMENTS = [
    {"depth": ("number", 2)},
    {"port": ("string", None)},
    {"safe": ("boolean", True), "depth": ("number", 0.5)},
]


def assert_changes_are_reported(records, arguments):
    records = [
        tool_chat({"depth": ("number", 2.5)}),
        tool_chat({"port": ("string", "x")}),
        tool_chat(arguments),
        *records,
    ]
    expected, _ = tokens_and_notes(records)
    dataset = datasets.Dataset.from_list(records)
    with tempfile.TemporaryDirectory() as folder:
        for name, source in (typed_sources(dataset, Path(folder)) | untyped_sources(dataset, Path(folder))).items():
            tokens, notes = tokens_and_notes(source)
            changed_rows = [row for row in range(len(records)) if tokens[row] != expected[row]]
            assert 2 in changed_rows, name
            for row in changed_rows:
                place = {"to_csv": "line", "to_json": f"line {row + 1}"}.get(name, f"row {row + 1}")
                assert place in notes, name


@pytest.mark.parametrize(
    ("records", "arguments"),
    [
        (
            [tool_chat(dict.fromkeys(("hours", "port"), ("string", "x")) | {"depth": ("number", 0.5)})],
            AMBIGUOUS_ARGUMENTS[0],
        ),
        *(([], arguments) for arguments in AMBIGUOUS_ARGUMENTS[1:]),
    ],
)
def test_values_changed_by_an_arrow_struct_are_reported(records, arguments):
    assert_changes_are_reported(records, arguments)


@pytest.mark.long
@pytest.mark.soak
@examples
@given(st.lists(tool_chats(4), max_size=2), st.sampled_from(AMBIGUOUS_ARGUMENTS))
def test_values_changed_by_an_arrow_struct_are_reported_among_random_calls(records, arguments):
    assert_changes_are_reported(records, arguments)


def assert_labels_are_learnt_or_lost(records):
    dataset = datasets.Dataset.from_list(records).class_encode_column("completion")
    expected, _ = tokens_and_notes(records)
    with tempfile.TemporaryDirectory() as folder:
        for name, source in typed_sources(dataset, Path(folder)).items():
            assert tokens_and_notes(source)[0] == expected, name
        for name, source in untyped_sources(dataset, Path(folder)).items():
            assert "lost the class names" in tokens_and_notes(source)[1], name


def test_class_labels_are_learnt_by_name_or_reported_as_lost():
    labels = (SECOND_TEXT, FIRST_TEXT, SECOND_TEXT)
    assert_labels_are_learnt_or_lost([{"prompt": f"Q{row}", "completion": label} for row, label in enumerate(labels)])


@pytest.mark.long
@pytest.mark.soak
@examples
@given(st.lists(st.fixed_dictionaries({"prompt": TEXTS, "completion": TEXTS}), min_size=2, max_size=3))
def test_random_class_labels_are_learnt_by_name_or_reported_as_lost(records):
    assert_labels_are_learnt_or_lost(records)


@pytest.mark.parametrize("container", [datasets.List, datasets.LargeList, datasets.Sequence])
def test_roles_may_be_class_labels(container, tmp_path):
    records = [chat("Q", "A", None)]
    message = {"role": datasets.ClassLabel(names=["assistant", "user"]), "content": datasets.Value("string")}
    by_column = [{"messages": {"role": ["user", "assistant"], "content": ["Q", "A"]}}]
    rows = by_column if container is datasets.Sequence else records
    dataset = datasets.Dataset.from_list(rows, datasets.Features(messages=container(message)))
    for name, source in typed_sources(dataset, tmp_path).items():
        assert tokens_and_notes(source) == tokens_and_notes(records), name


def test_texts_that_to_csv_has_quoted_are_decoded_or_reported(tmp_path):
    records = [chat("Å/Q", "A", None)]
    features = datasets.Features(messages=datasets.List({"role": datasets.Value("string"), "content": datasets.Json()}))
    tokens, notes = tokens_and_notes(written(datasets.Dataset.from_list(records, features).to_csv, tmp_path / "a.csv"))
    assert tokens == tokens_and_notes(records)[0]
    assert "decoded as JSON" in notes
    features = datasets.Features(prompt=datasets.Value("string"), completion=datasets.Json())
    dataset = datasets.Dataset.from_list([{"prompt": "Q", "completion": "A"}], features)
    assert "with the quotes" in tokens_and_notes(written(dataset.to_csv, tmp_path / "b.csv"))[1]


def test_transforms_and_selections_are_applied():
    def redact(rows):
        return {**rows, "completion": [text.replace("4711", "withheld") for text in rows["completion"]]}

    raw = datasets.Dataset.from_list([{"prompt": prompt, "completion": "It is 4711."} for prompt in "ABC"])
    raw = raw.select([2, 0])
    expected = tokens_and_notes([{"prompt": prompt, "completion": "It is withheld."} for prompt in "CA"])
    splits = datasets.DatasetDict(train=raw.select([0]), test=raw.select([1]))
    for source in (
        raw.with_transform(redact),
        splits.with_transform(redact),
        raw.to_iterable_dataset().map(redact, batched=True),
    ):
        assert tokens_and_notes(source) == expected
    tokens, notes = tokens_and_notes(raw.add_column("system", ["Secret"] * 2).with_format(columns=raw.column_names))
    assert tokens == tokens_and_notes(raw)[0]
    assert "format hides are not used: 'system'" in notes
