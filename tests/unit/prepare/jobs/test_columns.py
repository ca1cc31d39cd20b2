"""A table's columns reach the model as under Trainer, and those that have no effect are named."""

import pytest
import torch

from cyxnode.prepare.datasets.notes import DataWarning
from cyxnode.prepare.jobs.data import training_data
from cyxnode.protocol.errors import LocalError
from support.training.data_jobs import job_of, prepared

datasets = pytest.importorskip("datasets")
pandas = pytest.importorskip("pandas")
transformers = pytest.importorskip("transformers")


@pytest.mark.parametrize("container", ["list", "dataset", "to_json", "to_parquet", "save_to_disk"])
def test_a_tokenized_table_loses_its_text_and_its_label_becomes_labels(container, tmp_path):
    def table(numbers):
        rows = [{"text": f"Tide {number}" * 99, "label": number % 2, "input_ids": [1, number]} for number in numbers]
        dataset = datasets.Dataset.from_list(rows)
        if container in ("list", "dataset"):
            return rows if container == "list" else dataset
        path = tmp_path / f"{numbers[0]}.{container.rpartition('_')[2]}"
        getattr(dataset, container)(path)
        return path

    config = transformers.BertConfig(vocab_size=9, hidden_size=12, num_hidden_layers=0)
    model = transformers.BertForSequenceClassification(config)
    data = training_data(job_of(model, table([2, 3]), validation=table([5])))
    assert list(data.train) == list(data.held_out) == ["labels", "input_ids"]
    assert data.train["labels"].tolist() == [0, 1]
    assert data.held_out["input_ids"].tolist() == [[1, 5]]
    assert "columns that the model does not take are not used: 'text'" in data.notes


def test_a_column_that_the_step_never_reads_is_named():
    def loss(model, batch):
        return (model(batch["depth"]) - batch["height"]).square().mean()

    columns = {name: torch.ones(4, 1) for name in ("depth", "weight", "height")}
    notes = prepared(torch.nn.Linear(1, 1), columns, loss=loss, validation=0).notes
    assert notes[-1].endswith("neither model nor loss reads: 'weight'")


def test_what_a_table_loses_is_reported():
    def read(frame, validation=0):
        return training_data(job_of(torch.nn.Linear(1, 1), frame, target="height", validation=validation))

    frame = pandas.DataFrame({"time": [1, 2], "height": [0.5, 1.5]})
    assert read(frame, frame.assign(time=[3, 4], wind=3)).notes == (
        "columns that only the validation data has are not used: 'wind'",
    )
    with pytest.warns(
        DataWarning, match=r"1 of 2 examples \(row 2\): column 'time' has an integer that float32 rounds"
    ):
        read(frame.assign(time=[1, 1_700_000_001]))
    with pytest.warns(DataWarning, match="the index 'wind' is not used"):
        read(frame.assign(wind=3).set_index("wind"))
    split = datasets.Dataset.from_pandas(frame)
    with pytest.raises(LocalError, match="has a training split too"):
        read(frame, datasets.DatasetDict(train=split, test=split))
