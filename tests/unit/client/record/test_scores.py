"""A record keeps every score of its run, also the one that an earlier release stored."""

import pytest

from cyxnode.cli.job.record_text import record_lines
from cyxnode.client.record.entries import RunSettings
from cyxnode.client.record.scores import VALIDATION_SET, RunScore, add_score, scores_of
from cyxnode.client.record.store import RunRecord

FIGURES = {"metric": "exact", "interval": (0.1, 0.9), "before": 0.25, "guessing": 0.2, "is_good": True}


def score(source, rows_hash, accuracy=0.5, step=None):
    return RunScore(
        source=source, rows=20, rows_hash=rows_hash, accuracy=accuracy, step=step, baseline="base model", **FIGURES
    )


def test_only_the_same_rows_and_weights_replace_a_score(tmp_path):
    record = RunRecord.create(tmp_path / "buyer")
    record.set_settings(RunSettings(kind="finetune"))
    add_score(record, score("test.csv", "b", step=3))
    add_score(record, score("test.csv", "b"))
    add_score(record, score(VALIDATION_SET, "a"))
    add_score(record, score("train.csv", "a", accuracy=0.55))
    assert [line[14:] for line in record_lines(record, "job") if "exact match" in line] == [
        "exact match 55.0% on 20 rows of the validation set (base model 25.0%, guessing 20.0%)",
        "exact match 50.0% on 20 rows of test.csv (base model 25.0%, guessing 20.0%)",
        "exact match 50.0% on 20 rows of test.csv, at step 3 (base model 25.0%, guessing 20.0%)",
    ]


@pytest.mark.parametrize(
    ("notes", "sources"),
    [
        ([], [VALIDATION_SET]),
        (["the prompts are from a.csv", "3 distinct prompts were drawn from 9 rows"], ["a.csv"]),
        (["the prompts are from a.csv, and were not compared with the training data"], []),
    ],
)
def test_the_single_score_of_an_earlier_release_stays_unless_its_rows_may_be_learnt(tmp_path, notes, sources):
    share = {"correct": 1, "total": 4, "accuracy": 0.25, "low": 0.05, "high": 0.7}
    stored = {"metric": "exact", "tuned": share, "base": share, "guessing": share, "is_good": False, "notes": notes}
    record = RunRecord.create(tmp_path / "buyer")
    record.set_documents({"evaluation_scores": stored})
    add_score(record, score("new.csv", "c"))
    assert [kept.source for kept in scores_of(record)] == [*sources, "new.csv"]
