"""A sweep whose runs could not be compared is refused before anything is sent."""

import json

import pytest

from support.harness.command_line import refused
from support.models.tiny_model import conversations, save_tiny_model

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore")]
JOB_FILE = """
import numpy, torch
model = torch.nn.Linear(2, 1)
data = torch.randn(64, 2), torch.randn(64, 1)
validation = torch.randn({rows}, 2), torch.randn({rows}, 1)
batch_size = 8
"""


@pytest.fixture
def train(command, tmp_path):
    def run(flags, more="", rows=16):
        (tmp_path / "job.py").write_text(JOB_FILE.format(rows=rows) + more)
        return command("submit", "train", str(tmp_path / "job.py"), "--dry-run", *flags.split())

    return run


def test_seeds_and_batch_sizes_keep_the_validation_rows(train):
    ended = train("--seed 1,2 --batch-size 4,16 --json")
    runs = json.loads(ended.out)["runs"]
    assert [(*run["settings"].values(), run["steps"]) for run in runs] == [
        (4, 1, 16),
        (4, 2, 16),
        (16, 1, 4),
        (16, 2, 4),
    ]


@pytest.mark.parametrize(
    ("flags", "more", "rows", "field", "text"),
    [
        ("--batch-size 4,32", "", 17, "batch_size", "16 or 17 rows"),
        (
            "--batch-size 4,8",
            "validation[0][0, 0] = numpy.random.default_rng().random()",
            16,
            "validation",
            "different",
        ),
        ("--lr 0.1,0.2", "validation = 0", 16, "validation", "is missing"),
        ("--lr 0.1,0.2", "nodes = 2", 16, "nodes", "does not work with a sweep"),
        ("--lr 0.1,0.2 --report-to wandb", "", 16, "report_to", "does not work with a sweep"),
        ("--lr 0.1,0.2 --show", "", 16, "show", "single job"),
        ("--lr 0.1,0.2 --max-cost 0.000002", "", 16, "max_cost", "all 2 runs"),
    ],
)
def test_a_sweep_is_refused(train, flags, more, rows, field, text):
    refused(train(flags, more, rows), field, text)


def test_a_fine_tuning_has_the_same_rows_however_they_are_packed(command, tmp_path):
    pytest.importorskip("peft", reason="NO PEFT HERE: python -m cyxnode.install --extras finetune")
    (tmp_path / "chats.jsonl").write_bytes(conversations(30))
    model = save_tiny_model(tmp_path / "tiny", layers=1)
    flags = ("--batch-size", "2,5", "--validation", "0.25", "--epochs", "1", "--dry-run")
    ended = command("finetune", str(model), str(tmp_path / "chats.jsonl"), *flags)
    assert ended.code == 0 and "All runs are valid" in ended.out, ended.err
