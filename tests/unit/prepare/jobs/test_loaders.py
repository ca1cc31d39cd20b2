"""A DataLoader against the user's own loop: the same batches, the same weights, and no leak into validation."""

from __future__ import annotations

import random
import warnings
from dataclasses import replace

import numpy as np
import pytest
import torch
from hypothesis import given, settings
from hypothesis import strategies as st
from torch import nn
from torch.nn.utils.rnn import pad_sequence
from torch.utils import data as torch_data
from torch.utils.data import DataLoader, Dataset, IterableDataset, Subset, TensorDataset

from cyxnode.prepare.datasets.notes import DataWarning
from cyxnode.prepare.jobs.data import training_data
from cyxnode.prepare.jobs.job import prepare
from cyxnode.prepare.readers import epochs as epochs_module
from cyxnode.prepare.readers.load import load
from cyxnode.protocol.errors import LocalError
from support.training.data_jobs import job_of, node_batches, node_result, plain_loop, prepared

ROWS = 22


def seed_all(seed: int = 5) -> None:
    torch.manual_seed(seed)
    np.random.seed(seed)
    random.seed(seed)


class Numbered(Dataset):
    """The first feature is the example's index. `noise` says which generator the second one comes from."""

    def __init__(self, rows: int = ROWS, noise: str = "none") -> None:
        self.rows = rows
        self.noise = noise
        self.reads = 0
        self.own = np.random.default_rng(1)

    def __len__(self) -> int:
        return self.rows

    def __getitem__(self, at: int):
        self.reads += 1
        draw = {"none": float, "torch": lambda: torch.rand(()), "python": random.random, "own": self.own.random}
        return torch.tensor([float(at), float(draw[self.noise]())]), int(at) % 3


class Stream(IterableDataset):
    def __iter__(self):
        return ((torch.tensor([float(at), random.random()]), at % 3) for at in range(ROWS))


class Buckets:
    """A batch sampler with batches of several sizes."""

    def __init__(self, rows: int) -> None:
        self.rows = rows

    def __iter__(self):
        order = torch.randperm(self.rows).tolist()
        return iter([order[:2], order[2:7], order[7:]])


def mixup(examples):
    x, y = torch_data.default_collate(examples)
    return x + torch.rand(()) * x.flip(0), y


def pad(examples):
    examples = sorted(examples, key=lambda one: -len(one[0]))
    return pad_sequence([x for x, _ in examples], True, 9), torch.tensor([y for _, y in examples])


SENTENCES = [(torch.arange(1, 3 + at % 4) + at % 3, at % 3) for at in range(ROWS)]
SAMPLERS = {
    "sequential": lambda rows: {},
    "shuffled": lambda rows: {"shuffle": True},
    "own generator": lambda rows: {"shuffle": True, "generator": torch.Generator().manual_seed(3)},
    "subset": lambda rows: {"sampler": torch_data.SubsetRandomSampler(range(1, rows, 2))},
    "list": lambda rows: {"sampler": list(range(rows - 1, 0, -2))},
    "weighted": lambda rows: {"sampler": torch_data.WeightedRandomSampler(torch.arange(rows) % 4, rows + 3)},
    "replacement": lambda rows: {"sampler": torch_data.RandomSampler(range(rows), True, rows + 3)},
}


def drawn(data, **kwargs) -> list[list[list]]:
    """The batches of a job's plan, without capturing a model."""
    found = training_data(job_of(nn.Identity(), data, **kwargs))
    entries = found.plan.entries.reshape(-1, found.plan.entries.shape[2])
    return [[part.tolist() for part in found.plan.batch(found.train, entry).values()] for entry in entries]


@pytest.mark.slow
@settings(max_examples=60)
@given(
    rows=st.integers(12, 40),
    batch_size=st.integers(1, 5),
    drop_last=st.booleans(),
    sampler=st.sampled_from(sorted(SAMPLERS)),
    noise=st.sampled_from(["none", "none", "torch", "python", "own"]),
    collate=st.sampled_from([None, None, mixup]),
    epochs=st.integers(1, 4),
)
def test_batches_are_the_loaders_own(rows, batch_size, drop_last, sampler, noise, collate, epochs) -> None:
    def loader() -> DataLoader:
        seed_all()
        options = SAMPLERS[sampler](rows)
        return DataLoader(Numbered(rows, noise), batch_size, drop_last=drop_last, collate_fn=collate, **options)

    own = loader()
    expected = [[part.tolist() for part in batch] for _ in range(epochs) for batch in own]
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(epochs_module, "_REPEATS_TRUSTED", 4)
        assert drawn(loader(), validation=0, epochs=epochs) == expected


class Unmasked(nn.Module):
    """A model whose output depends on padding, so only the loader's own batch lengths give a plain loop's weights."""

    def __init__(self) -> None:
        super().__init__()
        self.table = nn.Embedding(10, 4)
        self.out = nn.Linear(4, 3)

    def forward(self, x):
        return self.out(self.table(x).mean(1) + torch.arange(x.shape[1]).sum() / 10)


def small() -> nn.Module:
    return nn.Sequential(nn.Linear(2, 4), nn.BatchNorm1d(4), nn.Tanh(), nn.Linear(4, 3))


LOADERS = {
    "augmented, with a short last batch": (small, lambda: DataLoader(Numbered(noise="torch"), 8, shuffle=True)),
    "batch sampler": (small, lambda: DataLoader(Numbered(), batch_sampler=Buckets(ROWS))),
    "padded by batch": (Unmasked, lambda: DataLoader(SENTENCES[:12], 2, shuffle=True, collate_fn=pad)),
    "stream": (small, lambda: DataLoader(Stream(), 11)),
}


@pytest.mark.slow
@pytest.mark.parametrize(("make_model", "make_loader"), LOADERS.values(), ids=LOADERS)
def test_it_trains_to_the_weights_of_the_plain_loop(make_model, make_loader) -> None:
    model = make_model()
    seed_all()
    expected = plain_loop(model, make_loader(), 3)
    seed_all()
    weights, _ = node_result(prepared(model, make_loader(), epochs=3, validation=0))
    assert weights.keys() == expected.keys()
    for name, value in weights.items():
        torch.testing.assert_close(value, expected[name], atol=2e-5, rtol=1e-4)


@pytest.mark.slow
def test_workers_draw_what_they_draw_in_the_loop() -> None:
    loader = DataLoader(Numbered(noise="torch"), 4, shuffle=True, num_workers=1, multiprocessing_context="fork")
    with warnings.catch_warnings(action="ignore"):  # Python warns of fork in a process with threads
        seed_all()
        expected = [[part.tolist() for part in batch] for _ in range(2) for batch in loader]
        seed_all()
        assert drawn(loader, validation=0, epochs=2) == expected


def test_a_constant_dataset_is_stored_once_and_read_twice() -> None:
    dataset = Numbered(300)
    found = training_data(job_of(small(), DataLoader(dataset, 50, shuffle=True), validation=0, epochs=20))
    assert (found.train.rows, dataset.reads, found.plan.entries.shape) == (300, 600, (20, 6, 51))
    assert not found.notes


def test_a_distributed_sampler_is_told_the_epoch() -> None:
    sampler = torch_data.DistributedSampler(Numbered(), 1, 0)
    first, second = drawn(DataLoader(Numbered(), ROWS, sampler=sampler), validation=0, epochs=2)
    assert first != second and sorted(first[0]) == sorted(second[0])


def indices(columns) -> set[int]:
    return set(columns["x"][:, 0].astype(int).tolist())


@pytest.mark.parametrize("sampler", SAMPLERS)
def test_no_held_out_example_is_drawn(sampler: str) -> None:
    seed_all()
    loader = DataLoader(Numbered(40), 4, **SAMPLERS[sampler](40))
    drawable = {int(at) for _ in range(30) for x, _ in loader for at in x[:, 0]}
    found = training_data(job_of(small(), loader, epochs=30, validation=0.2))
    assert len(indices(found.held_out)) == found.held_out.rows == len(drawable) // 5
    assert indices(found.train) == drawable - indices(found.held_out)


def test_no_fraction_is_held_out_of_a_batch_samplers_batches() -> None:
    with pytest.raises(LocalError, match=r"validation: .*batch sampler.*separate validation set"):
        training_data(job_of(small(), DataLoader(Numbered(), batch_sampler=Buckets(ROWS)), epochs=3, validation=0.2))


@pytest.mark.parametrize("wrap", [lambda dataset: dataset, DataLoader], ids=["dataset", "loader"])
def test_oversampled_copies_stay_on_one_side(wrap) -> None:
    base = Numbered()
    found = training_data(job_of(nn.Linear(2, 3), wrap(base + Subset(base, [0, 1, 2, 3, 4, 5] * 5)), validation=0.2))
    assert not indices(found.train) & indices(found.held_out)


@pytest.mark.parametrize("noise", ["torch", "python", "own"])
def test_a_dataset_is_drawn_anew_in_each_epoch(noise: str) -> None:
    batches = drawn(Numbered(20, noise), epochs=3, batch_size=4)
    examples = [example for x, _ in batches for example in x]
    assert len(examples) == len({noise for _, noise in examples}) == 3 * 16
    assert len({tuple(sorted(at for at, _ in examples[first : first + 16])) for first in (0, 16, 32)}) == 1


def test_a_constant_dataset_needs_no_plan() -> None:
    assert training_data(job_of(small(), Numbered(), epochs=3, batch_size=4)).plan is None


@pytest.mark.parametrize("wrap", [lambda dataset: dataset, lambda dataset: DataLoader(dataset, 5)])
def test_epochs_that_do_not_fit_are_not_repeated_unasked(wrap, monkeypatch) -> None:
    monkeypatch.setattr("cyxnode.prepare.readers.epochs.EXAMPLES_MAX", 25)
    with pytest.raises(LocalError, match=r"only 2 of 5 epochs.*fix: give drawn_epochs=2"):
        training_data(job_of(small(), wrap(Numbered(10, "torch")), epochs=5, batch_size=5, validation=0))


@pytest.mark.parametrize("wrap", [lambda dataset: dataset, lambda dataset: DataLoader(dataset, 5)])
def test_fewer_epochs_may_be_drawn(wrap) -> None:
    ready = prepared(small(), wrap(Numbered(10, "torch")), epochs=5, drawn_epochs=2, batch_size=5, validation=0)
    assert "20 examples, 0.0 MB to upload" in ready.notes[0]
    batches = [batch["x"].tolist() for batch in node_batches(ready)]
    assert batches[:4] == batches[4:8] and batches[8:] == batches[:2] != batches[2:4]


def test_max_steps_ends_an_endless_stream() -> None:
    class Endless(IterableDataset):
        def __iter__(self):
            while True:
                yield torch.rand(2), 1

    assert len(drawn(DataLoader(Endless(), 2), validation=0, max_steps=7, accumulation=2)) == 14
    with pytest.raises(LocalError, match=r"validation: .*stream.*validation=0"):
        drawn(DataLoader(Endless(), 2), max_steps=7, validation=0.2)


def test_no_fraction_is_held_out_of_a_loaders_stream() -> None:
    with pytest.raises(LocalError, match=r"validation: .*stream.*separate validation set"):
        training_data(job_of(small(), DataLoader(Stream(), 3), epochs=2, validation=0.2))


def test_a_given_batch_size_replaces_the_loaders() -> None:
    assert [len(x) for x, _ in drawn(DataLoader(Numbered(70), 4), validation=0, batch_size=32)] == [32, 32, 6]


def test_batches_that_cannot_make_a_step_are_reported() -> None:
    found = training_data(job_of(small(), DataLoader(Numbered(13), 2), validation=0, accumulation=4))
    assert found.plan.batches_per_epoch == 4
    assert "only one example" in found.notes[0] and "a step of 4" in found.notes[1]


def test_validation_is_padded_by_the_users_collate_function() -> None:
    with pytest.warns(DataWarning, match="pads all examples to the longest"):
        found = load(DataLoader(SENTENCES[:4], 2, collate_fn=pad))
    assert [part.tolist() for part in found.values()] == [part.tolist() for part in pad(SENTENCES[:4])]


REFUSED = {
    "time first": (lambda rows: (pad_sequence([x for x, _ in rows]), torch.zeros(len(rows))), "batch_first=True"),
    "nested": (lambda rows: ({"ids": torch.zeros(len(rows))}, torch.zeros(len(rows))), "flat tuple or dict"),
    "lists": (lambda rows: {"ids": [torch.zeros(len(rows))] * len(rows)}, r'with_format\("torch"\)'),
}


@pytest.mark.parametrize(("collate", "advice"), REFUSED.values(), ids=REFUSED)
def test_unsupported_collated_batches_are_refused(collate, advice: str) -> None:
    with pytest.raises(LocalError, match=advice):
        drawn(DataLoader(SENTENCES, 8, collate_fn=collate), validation=0)


def test_too_many_shapes_are_refused_with_advice_that_works() -> None:
    def collate(multiple: int):
        return lambda rows: (torch.zeros(1, -(-rows[0] // multiple) * multiple), torch.zeros(1))

    def loss_by_length(module, batch):
        return module(batch["x"][..., None]).sum()

    with pytest.raises(LocalError, match=r"padding changes the loss.*multiple of 16"):
        prepared(nn.Linear(1, 1), DataLoader(range(1, 300), collate_fn=collate(1)), loss=loss_by_length, validation=0)
    assert len(drawn(DataLoader(range(1, 300), collate_fn=collate(16)), validation=0)) == 299


@pytest.mark.slow
def test_trimmed_batches_train_a_causal_model_to_the_same_weights() -> None:
    class Causal(nn.Module):
        def __init__(self) -> None:
            super().__init__()
            self.table = nn.Embedding(7, 7)

        def forward(self, input_ids):
            return self.table(input_ids).cumsum(1).movedim(-1, 1) / 10

    def loss(model, batch):
        return nn.functional.cross_entropy(model(batch["input_ids"]), batch["labels"])

    seed_all()
    tokens = torch.randint(7, (16, 40))
    labels = tokens.masked_fill(torch.arange(40) > torch.arange(16)[:, None] * 2, -100)
    job = job_of(Causal(), {"input_ids": tokens, "labels": labels}, loss=loss, batch_size=2, epochs=2, validation=0)
    whole = prepare(job)
    trimmed = prepare(replace(job, trim_padding=True))
    assert {batch["labels"].shape[1] for batch in node_batches(trimmed)} == {24, 32}
    torch.testing.assert_close(node_result(trimmed)[0], node_result(whole)[0])


def test_a_tensor_dataset_keeps_the_loaders_steps() -> None:
    loader = DataLoader(TensorDataset(torch.randn(160, 2), torch.arange(160) % 3), batch_size=4)
    assert prepared(nn.Linear(2, 3), loader, validation=0).order.steps == 40
