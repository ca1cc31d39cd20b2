"""A command reads its data at most twice: once for the examples, and once for the hash or for the cells as written."""

import io
from pathlib import Path

import numpy as np
import pytest

from cyxnode.client.record.describing import prepared_settings
from cyxnode.client.training.captures.reuse import Captures
from cyxnode.client.training.finetuning import Finetuning
from cyxnode.prepare.datasets.joining import join
from cyxnode.prepare.editor.describing import describe_data
from cyxnode.prepare.jobs.predictions import read_predictions
from cyxnode.prepare.readers.arrow import ArrowSource
from cyxnode.prepare.readers.load import load
from cyxnode.prepare.readers.reading import ReadOptions
from cyxnode.prepare.readers.sources import source_hash
from cyxnode.prepare.request import capture_file
from cyxnode.prepare.spec import FinetuneSpec, GraphSpec, TrainSpec
from cyxnode.scheduler.buyer.terms import JobTerms
from support.models.tiny_model import save_tiny_model
from support.processes.commands import in_process

pandas = pytest.importorskip("pandas")
pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore")]
NAMES = ["a.csv", "a.jsonl", "a.parquet", "a.xlsx", "folder/train.csv"]
HEAD_SHARE = 0.25  # The first rows are read again to tell what a file holds.
JOB = """\
import torch
model = torch.nn.Linear(2, 2)
model.load_state_dict({"weight": torch.eye(2), "bias": torch.ones(2)})
data, inputs, target, loss = SOURCE, ["a", "b"], "y", torch.nn.CrossEntropyLoss()
"""


class CountedFile:
    """A table on disk, which counts the bytes that are read from it."""

    def __init__(self, name, columns, monkeypatch):
        from pyarrow import parquet

        self.source = name.partition("/")[0]
        self._path = path = Path(name).absolute()
        self._counts = counts = []
        path.parent.mkdir(exist_ok=True)
        frame = pandas.DataFrame(columns)
        if path.suffix == ".jsonl":
            frame.to_json(path, orient="records", lines=True)
        elif path.suffix == ".parquet":
            frame.to_parquet(path, row_group_size=len(frame) // 10)
        else:
            (frame.to_csv if path.suffix == ".csv" else frame.to_excel)(path, index=False)

        class Counting(io.FileIO):
            read, readall = io.RawIOBase.read, io.RawIOBase.readall

            def readinto(self, buffer):
                counts.append(super().readinto(buffer))
                return counts[-1]

        def is_counted(file):
            return isinstance(file, str | Path) and Path(file).absolute() == path

        def open_file(file, *arguments, real=io.open, **options):
            return io.BufferedReader(Counting(file)) if is_counted(file) else real(file, *arguments, **options)

        def open_parquet(file, real=parquet.ParquetFile, **options):
            return real(Counting(file) if is_counted(file) else file, **options)

        monkeypatch.setattr(io, "open", open_file)
        monkeypatch.setattr(parquet, "ParquetFile", open_parquet)

    def passes(self):
        """Return how often the file has been read since the last call."""
        total = sum(self._counts)
        self._counts.clear()
        return total / self._path.stat().st_size


@pytest.fixture(autouse=True)
def _in_a_new_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("CYXNODE_HOME", str(tmp_path / "home"))


@pytest.mark.parametrize("name", NAMES)
def test_a_fine_tuning_with_its_cache_and_record(name, monkeypatch):
    random = np.random.default_rng(0)
    rows = [{"prompt": f"Say {n}", "completion": str(n), "log": random.bytes(10_000).hex()} for n in range(500)]
    file = CountedFile(name, rows, monkeypatch)
    save_tiny_model(Path("tiny"), layers=1)
    job = Finetuning(FinetuneSpec(model="tiny", data=file.source), captures=Captures(Path("home"))).job
    assert prepared_settings(job, JobTerms()).data["data"].hash.startswith("sha256:")
    assert list(Path("home/captures").iterdir())
    assert 2 <= file.passes() < 2 + HEAD_SHARE


@pytest.mark.parametrize("name", NAMES)
def test_each_use_of_a_table_of_values(name, monkeypatch):
    random = np.random.default_rng(0)
    count = 10_000 if name == "a.xlsx" else 100_000
    columns = {"id": np.arange(count), "a": random.random(count), "b": random.random(count)}
    file = CountedFile(name, columns | {"y": random.choice(["no", "yes"], count)}, monkeypatch)
    Path("job.py").write_text(JOB.replace("SOURCE", repr(file.source)))
    passes = {}
    assert prepared_settings(*capture_file(TrainSpec(job="job.py", data=file.source))[:2]).data["data"].hash
    passes["train"] = file.passes()
    assert in_process(Path("home").absolute(), "data", "add", file.source).returncode == 0
    passes["add"] = file.passes()
    ids = []
    read_predictions(Path("job.py"), None, None, None, {}, on_ids=ids.append)
    assert len(ids[0].cells) == count
    passes["predict"] = file.passes()
    assert describe_data(GraphSpec(dataset_uri=file.source)).examples == count
    passes["editor"] = file.passes()
    assert all(0.9 < value < 2 + HEAD_SHARE for value in passes.values()), passes


def test_a_file_is_hashed_again_once_it_has_changed(monkeypatch):
    file = CountedFile("a.csv", {"a": [1]}, monkeypatch)
    first = source_hash("a.csv")
    assert (source_hash("a.csv"), file.passes()) == (first, 1)
    with open("a.csv", "a") as content:
        content.write("2\n")
    assert (source_hash("a.csv") != first, file.passes()) == (True, 1)
    Captures()
    source_hash("a.csv")
    assert file.passes() == 1, "a file can change and keep its status, so the cache trusts no earlier hash"


@pytest.mark.parametrize("has_numbers", [False, True])
def test_the_texts_of_a_parquet_file_are_read_once(has_numbers, monkeypatch):
    random = np.random.default_rng(0)
    amounts = random.integers(10**8, size=100_000)
    columns = {"amount": [f"${amount}" for amount in amounts]} | ({"row": amounts % 2} if has_numbers else {})
    file = CountedFile("a.parquet", columns, monkeypatch)
    assert (load("a.parquet")["amount"] == amounts).all()
    assert file.passes() < 1 + HEAD_SHARE


def test_texts_stay_beside_their_numbers_however_the_batches_end():
    import pyarrow

    table = pyarrow.table({"text": [f"${n}" for n in range(50)], "number": range(50)})
    for text_rows, number_rows in [(7, 3), (3, 7), (5, 10), (50, 50)]:
        sizes = {"text": text_rows, "number": number_rows}
        source = ArrowSource(
            "a", table.schema, lambda names, sizes=sizes: iter(table.select(names).to_batches(sizes[names[0]]))
        )
        columns = join(source.pieces(ReadOptions()), "a")
        assert columns["text"].tolist() == columns["number"].tolist() == list(range(50))
