"""No example is both trained on and validated on, and a DataLoader is split only on request."""

from __future__ import annotations

import numpy as np
import pytest
import torch
from torch import nn
from torch.utils.data import ConcatDataset, DataLoader, TensorDataset

from cyxnode.executor.data.columns import Columns, split
from cyxnode.prepare.datasets import store
from cyxnode.prepare.datasets.token_examples import without_padding
from cyxnode.prepare.jobs.data import training_data
from cyxnode.prepare.jobs.job import load_named, prepare
from cyxnode.protocol.errors import LocalError
from support.training.data_jobs import job_from_settings

DISTINCT = torch.randn(30, 3, generator=torch.Generator().manual_seed(0))
X = DISTINCT.repeat(4, 1)
Y = (X[:, 0] > 0).long()
TOKENS = np.tile(np.arange(120).reshape(20, 6), (5, 1))


def data_of(data, **settings):
    return training_data(job_from_settings({"model": nn.Linear(3, 2), "data": data, **settings}))


def rows_of(array):
    return {row.tobytes() for row in array}


@pytest.mark.parametrize("kind", ["arrays", "dataset", "parts", "loader", "table", "images", "tokens"])
def test_equal_examples_stay_on_one_side(tmp_path, kind):
    dataset = TensorDataset(X, Y)
    np.savetxt(tmp_path / "a.csv", np.c_[X, Y], delimiter=",", header="a,b,c,label", comments="")
    source = {
        "arrays": (X, Y),
        "dataset": dataset,
        "parts": ConcatDataset([dataset, dataset]),
        "loader": DataLoader(dataset, 8, shuffle=True),
        "table": tmp_path / "a.csv",
        "images": ((X * 40).to(torch.uint8).view(-1, 1, 1, 3), Y),
        "tokens": {"input_ids": TOKENS, "labels": TOKENS},
    }[kind]
    data = data_of(source, validation=0.2, **({"target": "label"} if kind == "table" else {}))
    train, validation = (rows_of(next(iter(part.values()))) for part in (data.train, data.held_out))
    assert not train & validation and len(train) == 4 * len(validation)


@pytest.mark.parametrize(
    ("limit", "width", "copies"), [(100, 3, 4), (30_000, 64, 10), (2, 30, 2), (4, 8, 3), (1000, 1, 2)]
)
@pytest.mark.parametrize("wrap", [tuple, lambda pair: DataLoader(TensorDataset(*pair), 8)], ids=["arrays", "loader"])
def test_a_few_repeated_rows_of_whole_numbers_stay_on_one_side(limit, width, copies, wrap):
    x = torch.randint(limit, (40, width)).float().repeat(copies, 1)
    data = data_of(wrap((x, torch.arange(len(x)) % 2)), validation=0.2)
    assert not rows_of(data.train["x"]) & rows_of(data.held_out["x"])


def test_equal_examples_of_a_padding_loader_stay_on_one_side():
    rows = [torch.full((1 + number % 7,), number + 2) for number in range(60)] * 3

    def collate(batch):
        return nn.utils.rnn.pad_sequence(batch, True, 1), torch.zeros(len(batch))

    data = data_of(DataLoader([*rows, torch.full((20,), 99)], 8, collate_fn=collate), validation=0.2)
    assert not {*data.train["x"][:, 0]} & {*data.held_out["x"][:, 0]}


def test_too_few_distinct_examples_are_refused_however_often_they_repeat():
    with pytest.raises(LocalError, match=r"only 4 distinct inputs.*validation=0"):
        data_of((DISTINCT[:4].repeat(10, 1), Y[:40]))


def test_equal_tokenized_conversations_stay_on_one_side():
    train, validation = without_padding(Columns({"input_ids": TOKENS, "labels": TOKENS})).split(0.2)
    assert (train.rows, validation.rows) == (80, 20)
    assert not {*(train.places % 20)} & {*(validation.places % 20)}


def test_distinct_examples_and_a_few_categories_are_split_at_random():
    for x in DISTINCT, torch.eye(3).repeat(10, 1):
        source = x, Y[:30]
        assert np.array_equal(data_of(source).held_out.places, split(load_named(source))[1].places)


@pytest.mark.parametrize("length", [200, 203, 1_000])
def test_the_end_of_a_text_is_held_out(tmp_path, length):
    text = np.random.default_rng(0).integers(97, 123, length, np.uint8).tobytes()
    (path := tmp_path / "notes.txt").write_bytes(text)
    store.keep(tmp_path, "notes", [load_named(path)])
    for source in path, store.folder_of(tmp_path, "notes"):
        data = data_of(source)
        last_trained, first_held_out = (
            text.index(x.astype(np.uint8).tobytes()) for x in (data.train["x"][-1], data.held_out["x"][0])
        )
        assert 64 <= first_held_out - last_trained <= 72


def test_a_loader_keeps_all_its_examples_unless_a_setting_needs_a_validation_set():
    loader = DataLoader(TensorDataset(DISTINCT, Y[:30]), 5)
    assert data_of(loader).held_out is None
    for asking in {"validation": 0.2}, {"best": True}, {"eval_steps": 2}, {"metrics": ["f1"]}:
        assert data_of(loader, **asking).held_out.rows == 6


def test_a_schedule_for_a_whole_loader_is_refused_only_if_a_part_is_held_out():
    model = nn.Linear(3, 2)
    loader = DataLoader(TensorDataset(DISTINCT, Y[:30]), 3)
    scheduler = torch.optim.lr_scheduler.OneCycleLR(torch.optim.AdamW(model.parameters()), 0.1, len(loader))
    settings = {"model": model, "data": loader, "scheduler": scheduler}
    assert prepare(job_from_settings(settings)).order.steps == 10
    with pytest.raises(LocalError, match="scheduler: is made for 10 steps, but the job has 8"):
        prepare(job_from_settings(settings | {"validation": 0.2}))


@pytest.mark.parametrize("second_column", [lambda city: city // 3, lambda city: 10_000 + 37 * city])
def test_nested_categories_are_all_trained_on(second_column):
    city = torch.arange(1_000) % 10
    x = torch.stack([city, second_column(city), city % 2], 1).float()
    assert data_of((x, city % 2), validation=(x[:9], city[:9] % 2)).train.rows == 1_000
    assert len(rows_of(data_of((x, city % 2), validation=0.2).train["x"])) == 10
