"""Tests the preview of fine-tuning data against what training reads."""

import gzip
import json

import pytest

pytest.importorskip("peft")

import pandas as pd

from cyxnode.prepare.finetuning import inspection
from cyxnode.prepare.readers.chats import chat_tokens
from cyxnode.prepare.spec import FinetuneSpec
from cyxnode.protocol.errors import LocalError
from support.models.tiny_model import conversations, save_tiny_model

pytestmark = pytest.mark.slow
ROWS = pd.DataFrame({"prompt": ["Say a", "Say more", "Why?"], "completion": ["apple", "much more", "So."]})
WRITERS = {
    "jsonl": lambda path: ROWS.to_json(path, orient="records", lines=True),
    "json": lambda path: ROWS.to_json(path, orient="records", indent=2),
    "csv.gz": lambda path: path.write_bytes(gzip.compress(ROWS.to_csv(index=False).encode())),
    "tsv": lambda path: ROWS.to_csv(path, sep="\t", index=False),
    "parquet": ROWS.to_parquet,
    "arrow": ROWS.to_feather,
    "txt": lambda path: path.write_text("An apple a day. " * 20),
}


@pytest.fixture(scope="module")
def model(tmp_path_factory):
    return str(save_tiny_model(tmp_path_factory.mktemp("model")))


def reports(model, path):
    spec = FinetuneSpec(model=model, data=path, max_length=64)
    return inspection.Inspector(spec).reports(spec)


def report_of(model, path):
    return list(reports(model, path))[-1]


def trained_text(runs):
    return "".join(text for text, is_trained in runs if is_trained)


@pytest.mark.parametrize("suffix", WRITERS)
def test_every_format_has_the_tokens_that_training_reads(model, tmp_path, suffix):
    path = tmp_path / f"data.{suffix}"
    WRITERS[suffix](path)
    report = report_of(model, path)
    examples = chat_tokens(path, model, 64)
    labels = examples.padded(range(examples.rows), 64)["labels"]
    assert [sample.tokens for sample in report.samples] == examples.lengths.ravel().tolist()
    assert report.trained_tokens == (labels[:, 1:] != -100).sum()
    assert report.longest_sample.tokens == report.lengths.longest == examples.lengths.max()
    assert (sum(report.lengths.histogram), report.notes, report.problems) == (examples.rows, list(examples.notes), [])
    text = trained_text(report.samples[0].sequences[""])
    assert "apple" in text and "Say" not in text


def test_a_table_of_numbers_and_categories_is_read_with_a_note_that_names_the_model_editor(model, tmp_path):
    path = tmp_path / "houses.csv"
    pd.DataFrame({"street": ["paved", "gravel"] * 10, "rooms": range(20), "price": range(20)}).to_csv(path, index=False)
    spec = FinetuneSpec(model=model, data=path, columns=["street=prompt", "rooms=answer"])
    report = list(inspection.Inspector(spec).reports(spec))[-1]
    assert (report.examples, report.problem_count, report.holds_values) == (20, 0, True)
    assert "model editor" in report.notes[0]
    assert "model editor" in report_of(model, path).problems[0].fix


def test_preference_pairs_and_token_ids_are_shown(model, tmp_path):
    path = tmp_path / "data.jsonl"
    path.write_text(json.dumps({"prompt": "Hi", "chosen": "Yes", "rejected": "Nay"}))
    sequences = report_of(model, path).samples[0].sequences
    assert {name: trained_text(runs).strip()[:3] for name, runs in sequences.items()} == {
        "chosen": "Yes",
        "rejected": "Nay",
    }
    path.write_text(json.dumps({"input_ids": [40, 41, 42, 43, 0], "labels": [-100, -100, 42, 43, -100]}))
    report = report_of(model, path)
    assert (report.tokens, report.trained_tokens, report.problems) == (4, 2, [])
    path.write_text(json.dumps({"input_ids": [1, 2**40], "labels": [1, 2]}))
    assert "cannot be token ids" in report_of(model, path).problems[0].message


@pytest.mark.parametrize(
    ("name", "text", "lines", "is_aborted"),
    [
        ("a.jsonl", '{"text\n{"text": "ab"}\n\n{"messages": 3}\n{oops\n{"text": "cd"}', [1, 4, 5], False),
        ("a.csv", "prompt,completion\na,b,c\nd,e\nf\ng,h\n", [2, 4], False),
        ("a.json", '[{"text": "ab"},\n{"text": "cd"},\n{oops},\n{"text": "ef"}]', [3], True),
    ],
)
def test_each_bad_line_is_listed_in_the_words_of_training(model, tmp_path, name, text, lines, is_aborted):
    path = tmp_path / name
    path.write_text(text)
    report = report_of(model, path)
    assert [problem.place for problem in report.problems] == [f"line {line}" for line in lines]
    assert (report.examples, report.is_aborted) == (2, is_aborted)
    with pytest.raises(LocalError) as refusal:
        chat_tokens(path, model, 64)
    assert refusal.value.message == f"line {lines[0]} {report.problems[0].message}"


def test_examples_come_before_the_rest_is_checked_and_lists_are_bounded(model, tmp_path, monkeypatch):
    monkeypatch.setattr(inspection, "REPORT_INTERVAL_S", 0)
    path = tmp_path / "data.jsonl"
    path.write_bytes(conversations(30) + b"\noops" * 150)
    stream = reports(model, path)
    assert next(stream).examples == 1
    *_, report = stream
    assert (report.examples, len(report.samples), report.problem_count, len(report.problems)) == (30, 20, 150, 100)
    path.write_text("")
    assert [problem.message for problem in report_of(model, path).problems] == ["has no examples"]
