"""The encoding derived from the training data is reused for validation and prediction, and reported before payment."""

from __future__ import annotations

from functools import partial
from pathlib import Path

import datasets
import numpy as np
import pandas
import pytest
import torch
from hypothesis import given, settings
from hypothesis import strategies as st
from PIL import Image
from torch import nn
from torch.nn import functional

from cyxnode.client.training.measuring import dataset_metrics
from cyxnode.executor.data.tensors import write_tensors
from cyxnode.prepare.datasets.encoding import are_pixels
from cyxnode.prepare.datasets.store import keep
from cyxnode.prepare.jobs.data import load_like, training_data
from cyxnode.prepare.jobs.job import prepare
from cyxnode.prepare.jobs.job_file import read_job
from cyxnode.prepare.jobs.metrics import accuracy, auc, f1, ignoring
from cyxnode.prepare.jobs.predictions import model_inputs
from cyxnode.prepare.readers.load import ReadOptions, pieces
from cyxnode.prepare.request import training_request
from cyxnode.protocol.errors import LocalError
from cyxnode.scheduler.buyer.terms import JobTerms
from support.training.data_jobs import job_of, node_result, prepared

TREES = pandas.DataFrame(
    {
        "a": [1.5, 0, 0, 2, 3, 4],
        "soil": ["clay", "sand", "7", "clay", "loam", "sand"],
        "b": [0, 1, 0, 5, 6, 7],
        "kind": ["ash", "birch", "cedar", "cedar", "birch", "ash"],
    }
)
SAVED = {
    "frame": lambda frame, path: frame,
    "csv": lambda frame, path: frame.to_csv(path.with_suffix(".csv"), index=False) or path.with_suffix(".csv"),
    "parquet": lambda frame, path: frame.to_parquet(path.with_suffix(".parquet")) or path.with_suffix(".parquet"),
    "dict": lambda frame, path: frame.to_dict("list"),
}


def data_of(data, **kwargs):
    return training_data(job_of(nn.Identity(), data, **kwargs))


@settings(max_examples=30)
@given(
    rows=st.lists(st.integers(0, 5), min_size=1, max_size=4),
    order=st.permutations(list(TREES)),
    forms=st.tuples(*[st.sampled_from(sorted(SAVED))] * 2),
)
def test_a_row_is_encoded_alike_in_every_split(tmp_path_factory, rows, order, forms) -> None:
    folder = tmp_path_factory.getbasetemp()
    other = SAVED[forms[1]](TREES.iloc[rows][order].assign(remark="new"), folder / "other")
    source = SAVED[forms[0]](TREES, folder / "train")
    whole = data_of(source, target="kind", validation=0).train
    found = data_of(source, target="kind", validation=other)
    assert found.held_out == whole.take(np.array(rows))
    assert found.train == whole.take(np.setdiff1d(np.arange(whole.rows), rows))
    predicted = model_inputs(nn.Linear(3, 3), load_like(other, found.train, with_target=False), found.train)
    assert predicted.columns["x"].tolist() == whole["x"][rows].tolist()


def test_validation_data_that_does_not_match_is_refused_by_name() -> None:
    with pytest.raises(
        LocalError, match=r"'kind' has 'oak' in row 1, which is not in the training data .*ash, birch, cedar"
    ):
        data_of(TREES, target="kind", validation=TREES.assign(kind="oak"))
    with pytest.raises(LocalError, match="has no column 'b'"):
        data_of(TREES, target="kind", validation=TREES.drop(columns="b"))


def test_a_sources_own_validation_set_is_never_trained_on() -> None:
    train, test = (datasets.Dataset.from_dict({"a": values, "y": [0, 1]}) for values in ([1.0, 2.0], [8.0, 9.0]))
    for validation in (test, None, 0, 0.2):
        found = data_of(datasets.DatasetDict(train=train, test=test), target="y", validation=validation)
        assert found.train["x"].tolist() == [[1], [2]]


def draw(folder: Path, mode: str, **sizes: tuple[int, int]) -> Path:
    for label, size in sizes.items():
        (folder / label).mkdir(parents=True)
        for shade in (40, 200):
            Image.new("RGB", size, (shade, 90, 10)).convert(mode).save(folder / label / f"{shade}.png")
    return folder


@pytest.mark.filterwarnings("ignore:.*also trained on")  # In grey, the pictures of both folders are equal.
@pytest.mark.parametrize(("trained", "other"), [("RGB", "L"), ("L", "RGB")])
def test_pictures_get_the_size_and_colours_of_the_stored_training_data(tmp_path, monkeypatch, trained, other) -> None:
    monkeypatch.setenv("CYXNODE_HOME", str(tmp_path))
    keep(tmp_path, "pets", pieces(draw(tmp_path / "a", trained, cat=(9, 5), dog=(6, 6)), ReadOptions(size=4)))
    found = data_of("pets", validation=draw(tmp_path / "b", other, dog=(7, 3)))
    expected = np.asarray(Image.open(tmp_path / "b/dog/200.png").convert(trained))[0, 0]
    assert found.held_out["x"].shape[1:] == found.train["x"].shape[1:]
    assert found.held_out["x"][0, :, 0, 0].tolist() == np.atleast_1d(expected).tolist()
    assert found.held_out["y"].tolist() == [1, 1]


def test_the_advice_of_refusals_works_in_a_job_file(tmp_path: Path) -> None:
    draw(tmp_path / "pets", "L", cat=(9, 5), dog=(6, 6))
    (tmp_path / "t.csv").write_text(
        "code,a,load,kind\n" + "".join(f"r{n},{n},1{n % 6} {('kg', 'lb')[n % 2]},{'xy'[n % 2]}\n" for n in range(8))
    )
    job = tmp_path / "job.py"
    for features, data, lines in (
        (48, "pets", ["size = 4"]),  # a model for RGB takes grey pictures too
        (2, "t.csv", ["categorical = ['load']", "inputs = ['a', 'load']"]),
    ):
        model = f"nn.Sequential(nn.Flatten(), nn.Linear({features}, 2))"
        text = f"from torch import nn\nmodel = {model}\ndata = {str(tmp_path / data)!r}\nvalidation = 0\n"
        text += "target = 'kind'\n" * data.endswith("csv")
        for line in lines:
            job.write_text(text)
            with pytest.raises(LocalError) as caught:
                prepare(read_job(job)[0])
            assert line.replace(" = ", "=").replace("4", "64") in caught.value.fix
            text += line + "\n"
        job.write_text(text)
        assert prepare(read_job(job)[0]).order.steps == 1


@pytest.mark.parametrize("setting", [{"size": 4}, {"categorical": ["x"]}, {"inputs": [3]}, {"trim_padding": True}])
def test_a_setting_that_does_not_apply_is_refused(setting) -> None:
    with pytest.raises(LocalError, match=next(iter(setting))):
        data_of((np.zeros((10, 2)), np.zeros(10)), **setting)


@pytest.mark.parametrize(
    ("shape", "most", "expected"),
    [((3,), 1, False), ((784,), 255, False), ((20, 4), 1, False), ((20, 4), 255, False), ((8, 8), 12, False),
     ((3, 8, 8), 1, False), ((28, 28), 255, True), ((3, 4, 4), 9, True), ((4, 4, 3), 255, True)],
)  # fmt: skip
def test_byte_arrays_are_recognised_as_images_by_shape_and_range(shape, most: int, expected: bool) -> None:
    assert are_pixels(np.full((2, *shape), most, np.uint8)) is expected


def test_bytes_of_a_table_reach_the_model_unscaled() -> None:
    x = np.eye(3, dtype=np.uint8)[np.arange(20) % 3]
    y = np.arange(20) % 3
    model = nn.Linear(3, 3)
    as_bytes, as_floats = (prepared(model, (one, y), epochs=2) for one in (x, x.astype(np.float32)))
    torch.testing.assert_close(node_result(as_bytes), node_result(as_floats))


def test_a_dark_image_is_scaled_as_in_training_and_only_once() -> None:
    pictures = np.full((10, 8, 8), 200, np.uint8)
    y = np.arange(10) % 2
    train = data_of((pictures, y)).train
    model = nn.Sequential(nn.Flatten(), nn.Linear(64, 2))
    assert model_inputs(model, load_like(pictures // 200, train, with_target=False), train).conversion.divisor == 255
    with pytest.raises(LocalError, match="float32, and the training data of uint8"):
        data_of((pictures, y), validation=(pictures / 255, y))


def test_routine_conversions_are_reported_when_the_order_is_made(tmp_path: Path, capsys) -> None:
    model = nn.Sequential(nn.Flatten(), nn.Linear(16, 2))
    ready = prepared(model, draw(tmp_path, "L", cat=(9, 5), dog=(6, 6)), size=4, batch_size=3, validation=0)
    training_request(ready, JobTerms())
    output = capsys.readouterr().err
    for words in ("cat=0, dog=1", "4 x 4 pixels", "skips 1 of 4 examples at random", "divided by 255"):
        assert words in output


class Tagger(nn.Module):
    """Predicts each token itself."""

    def __init__(self) -> None:
        super().__init__()
        self.table = nn.Embedding.from_pretrained(9 * torch.eye(5), freeze=False)

    def forward(self, x):
        return self.table(x).movedim(-1, 1)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("ignored", "loss"),
    [
        (-100, None),
        (0, nn.CrossEntropyLoss(ignore_index=0)),
        (255, partial(functional.cross_entropy, ignore_index=255)),
    ],
)
def test_accuracy_counts_labelled_targets_only(ignored: int, loss) -> None:
    x = torch.arange(200).reshape(20, 10) % 4 + 1
    y = x.clone()
    y[:, 4:] = ignored
    y[:, 0] = x[:, 0] % 4 + 1
    assert node_result(prepared(Tagger(), (x, y), loss=loss))[1]["accuracy"] == 0.75


def test_perplexity_is_over_labelled_targets_whatever_batch_they_are_in() -> None:
    x = torch.ones(300, 4, dtype=torch.int64)
    y = torch.ones(300, 4, dtype=torch.int64)
    y[:256, 1:] = -100
    y[256:] = 2
    ready = prepared(Tagger(), (x, y), validation=(x, y), metrics="perplexity")
    expected = functional.cross_entropy(Tagger()(x), y).exp().item()
    assert dataset_metrics(ready, write_tensors({})) == {"perplexity": pytest.approx(expected, rel=1e-4)}


@pytest.mark.parametrize("measure", [accuracy, f1, auc])
def test_metrics_over_padding_equal_those_without_it(measure) -> None:
    generator = torch.Generator().manual_seed(0)
    output = torch.randn(6, 3, 5, generator=generator)
    target = torch.randint(3, (6, 5), generator=generator)
    padded = functional.pad(output, (0, 2)), functional.pad(target, (0, 2), value=-1)
    assert ignoring(measure, -1)(*padded) == measure(output.movedim(1, -1).flatten(0, 1), target.flatten())


def test_single_numbers_are_refused_with_advice_that_works() -> None:
    x = np.linspace(0, 1, 10)
    y = np.arange(10) % 3
    with pytest.raises(LocalError, match=r"x\[:, None\]"):
        prepared(nn.Linear(1, 3), (x, y))
    with pytest.raises(LocalError, match="too large for float32 in row 10"):
        prepared(nn.Linear(1, 3), (torch.tensor(x[:, None]) ** 900 * 1e60, torch.tensor(y)))
