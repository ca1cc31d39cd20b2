"""Hub datasets, saved datasets, text files and compressed files are read, named and hashed."""

import gzip
import hashlib
import json

import pytest
from click.testing import CliRunner

from cyxnode.cli.data.data import data as data_command
from cyxnode.prepare.readers import compression, hub_datasets, text_records
from cyxnode.prepare.readers.chats import chat_tokens
from cyxnode.prepare.readers.load import load
from cyxnode.prepare.readers.sources import is_hub_dataset, source_hash, source_name
from cyxnode.protocol.errors import LocalError
from support.hubs.dataset_hub import COMMIT, serving_datasets
from support.models.chat_tokenizers import tokenizer_of, tokens_and_notes

datasets = pytest.importorskip("datasets")
pytest.importorskip("transformers")

RECORDS = [{"prompt": f"Tide {number}?", "completion": "High."} for number in range(4)]
LINES = "\n".join(map(json.dumps, RECORDS)).encode()
ROWS = [{"depth": depth, "pair": [1, 2], "kind": kind} for depth, kind in ((1, "low"), (2.5, "high"))]


@pytest.fixture(scope="module")
def hub(tmp_path_factory):
    folder = tmp_path_factory.mktemp("hub")
    root = folder / "harbour" / "tides"
    root.mkdir(parents=True)
    (root / "train.jsonl").write_bytes(LINES)
    (root / "test.jsonl").write_text(json.dumps(RECORDS[0] | {"completion": ""}))
    (root / "table.jsonl").write_text("\n".join(map(json.dumps, ROWS)))
    (folder / "private.jsonl").write_bytes(LINES)
    files = {
        "chats": [{"split": split, "path": f"{split}.jsonl"} for split in ("train", "test")],
        "table": "table.jsonl",
        "outside": str(folder / "private.jsonl"),
    }
    configs = [{"config_name": name, "data_files": paths} for name, paths in files.items()]
    (root / "README.md").write_text(f"---\nconfigs: {json.dumps(configs)}\n---\n")
    with pytest.MonkeyPatch.context() as monkeypatch, serving_datasets(folder, monkeypatch):
        yield


def test_a_hub_dataset_is_read_by_configuration_and_split(hub):
    expected, _ = tokens_and_notes(RECORDS)
    assert tokens_and_notes("hf://datasets/harbour/tides@main?config=chats&split=train[:50%]") == (expected[:2], "")
    tokens, notes = tokens_and_notes("harbour/tides?config=chats")
    assert tokens[:4] == expected
    assert notes.startswith("harbour/tides?config=chats: 1 of 5 conversations (validation row 1)")
    assert source_hash("harbour/tides") == f"hf:{COMMIT}"
    assert source_name("harbour/tides?split=test") == "hf://datasets/harbour/tides?split=test"


def test_a_hub_dataset_is_stored_under_its_name(hub, tmp_path):
    result = CliRunner().invoke(data_command, ["add", "harbour/tides?config=table", "--home", str(tmp_path)])
    assert "added tides\n2 examples" in result.output


@pytest.mark.parametrize(
    ("source", "problem"),
    [
        ("harbour/tide", "does not exist as a path, and is not a dataset"),
        ("harbour/tides", "configs: .*chats.*table"),
        ("harbour/tides@old", "has no revision 'old'"),
        ("harbour/tides?config=chats&split=dev", "dev.*train.*test"),
        ("harbour/tides?spilt=train", "invalid option 'spilt=train'"),
        ("harbour/tides?config=outside", "don't belong to|not in its repository"),
        ("hf://tides", "is not the name of a dataset"),
        ("harbour/tides.jsonl", r"does not exist \("),
    ],
)
def test_a_wrong_name_is_explained(hub, source, problem):
    with pytest.raises(LocalError, match=problem):
        tokens_and_notes(source)


def test_a_hub_dataset_that_is_too_large_is_refused(hub, monkeypatch):
    monkeypatch.setattr(hub_datasets, "DATASET_MAX_BYTES", 10)
    with pytest.raises(LocalError, match="GiB of files"):
        load("harbour/tides?config=table")


def test_a_mistyped_path_is_not_looked_up_on_the_hub(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "data").mkdir()
    assert not any(map(is_hub_dataset, ["data/chats", "dta/chats.jsnol", "./chats", "a/b/c", "chats"]))
    assert all(map(is_hub_dataset, ["owner/chats-2.5", "hf://datasets/data/chats"]))


def test_a_table_is_the_same_from_every_file(tmp_path):
    dataset = datasets.Dataset.from_list(ROWS)
    dataset.save_to_disk(tmp_path / "saved")
    dataset.to_json(tmp_path / "rows.jsonl.gz", compression="gzip")
    dataset.to_pandas().to_json(tmp_path / "columns.json")
    for path in [*tmp_path.iterdir(), *tmp_path.glob("saved/*.arrow")]:
        assert load(path) == load(dataset), path
    dataset.remove_columns("pair").to_pandas().to_csv(tmp_path / "rows.csv.gz")
    assert load(tmp_path / "rows.csv.gz") == load(dataset.remove_columns("pair"))


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("", "has no examples"),
        ('{"a": 1}\n{"a": "n/a"}\n{"a": 2}', "'a' changes its type near line 2"),
        ('{"a": 1}\n3', "line 2 is not an object"),
    ],
)
def test_a_faulty_json_table_is_refused(tmp_path, text, problem):
    (tmp_path / "rows.jsonl").write_text(text)
    with pytest.raises(LocalError, match=problem):
        load(tmp_path / "rows.jsonl")


def test_a_saved_dataset_keeps_its_splits_and_is_hashed_by_content(tmp_path):
    split = datasets.Dataset.from_list(RECORDS)
    datasets.DatasetDict(train=split, test=split.select([0]), extra=split).save_to_disk(tmp_path)
    with pytest.warns(UserWarning, match="left out: 'extra'"):
        assert load(tmp_path, tokenizer=tokenizer_of("qwen2_5")).held_out == 1
    assert source_hash(tmp_path / "train") == source_hash(tmp_path / "extra") != source_hash(tmp_path / "test")
    shard = next(tmp_path.glob("train/*.arrow"))
    assert source_hash(shard) == f"sha256:{hashlib.sha256(shard.read_bytes()).hexdigest()}"
    shard.unlink()
    with pytest.raises(LocalError, match="cannot be read"):
        load(tmp_path)


def test_a_text_file_is_learnt_whole_and_can_be_split_for_validation(tmp_path, monkeypatch):
    text = "We went north.\n\n  Then west.\n"
    path = tmp_path / "log.txt"
    path.write_text(text * 2, encoding="utf-16", newline="\r\n")
    assert tokens_and_notes(path) == tokens_and_notes([{"text": text * 2}])
    train, validation = chat_tokens(path, tokenizer_of("qwen2_5"), 8).split(0.25)
    assert train.rows > validation.rows > 0
    monkeypatch.setattr(text_records, "SECTION_CHARS", 20)
    assert tokens_and_notes(path) == tokens_and_notes([{"text": text}] * 2)


def test_damaged_and_extremely_compressed_files_are_refused(tmp_path, monkeypatch):
    path = tmp_path / "chats.jsonl.gz"
    path.write_bytes(gzip.compress(LINES)[:-9])
    with pytest.raises(LocalError, match="cannot be decompressed"):
        tokens_and_notes(path)
    monkeypatch.setattr(compression, "EXAMPLE_MAX_BYTES", 1000)
    path.write_bytes(gzip.compress(LINES + b" " * 1_000_000))
    with pytest.raises(LocalError, match="expands to over 100 times"):
        tokens_and_notes(path)
