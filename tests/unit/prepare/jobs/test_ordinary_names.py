"""Common lines of PyTorch programs work in a job file."""

import pytest
import torch

from cyxnode.prepare.jobs.job_file import read_job
from cyxnode.protocol.errors import LocalError

JOB = "import torch\nmodel = torch.nn.Linear(2, 1)\ndata = torch.randn(80, 2), torch.randn(80, 1)\n"
OBJECTS = """
def configure():
    optimizer = torch.optim.SGD(model.parameters(), lr=0.5)
    scheduler = torch.optim.lr_scheduler.StepLR(optimizer, 1)
    return {}

setup = configure()
"""


def job_of(tmp_path, lines):
    (tmp_path / "job.py").write_text(JOB + lines)
    return read_job(tmp_path / "job.py")


def test_a_device_that_the_file_uses_is_its_own(tmp_path):
    _, terms = job_of(tmp_path, 'device = "cuda" if torch.cuda.is_available() else "cpu"\nmodel.to(device)')
    assert not terms.device


@pytest.mark.parametrize(
    "container",
    ['{"optimizer": optimizer, "lr_scheduler": scheduler}', "optimizer, scheduler", "[optimizer], [scheduler]"],
)
def test_an_optimizer_and_a_scheduler_in_a_container_apply(tmp_path, container):
    job, _ = job_of(tmp_path, OBJECTS.format(container) + "print(setup)")
    assert isinstance(job.recipe.optimizer, torch.optim.SGD)
    assert isinstance(job.recipe.scheduler, torch.optim.lr_scheduler.StepLR)


@pytest.mark.parametrize(("lines", "is_noted"), [('region = "us"\nprint(region)', True), ('region = "us"', False)])
def test_a_limit_that_the_file_also_uses_is_named_with_the_way_out(tmp_path, capsys, lines, is_noted):
    assert job_of(tmp_path, lines)[1].region == "us"
    assert ("region = 'us' limits the job; rename it to _region" in capsys.readouterr().err) == is_noted


@pytest.mark.parametrize(
    "line",
    [
        'print(f"momentum={MOMENTUM:.2f} clip={CLIP}")',
        'print("momentum", MOMENTUM, "clip", CLIP)',
        'print("%s %s" % (MOMENTUM, CLIP))',
        'print("{} {}".format(MOMENTUM, CLIP))',
        'import logging\nlogging.info("%s %s", MOMENTUM, CLIP)',
    ],
)
def test_a_setting_that_the_file_only_prints_applies(tmp_path, line):
    job, _ = job_of(tmp_path, f'optimizer = "sgd"\nMOMENTUM = 0.9\nCLIP = 0.5\n{line}')
    assert (job.recipe.momentum, job.recipe.clip) == (0.9, 0.5)


def test_an_ambiguous_name_that_the_file_uses_stays_its_own(tmp_path):
    lines = 'optimizer = "sgd"\nMOMENTUM = 0.9\nprint(MOMENTUM, torch.nn.BatchNorm1d(2, momentum=MOMENTUM))'
    assert job_of(tmp_path, lines)[0].recipe.momentum == 0


ARGUMENTS = "import argparse\nparser = argparse.ArgumentParser()\nparser.add_argument('--batch-size', default=4)\n"
DATACLASS = "from dataclasses import dataclass\n@dataclass\nclass _Config:\n    num_epochs: int = 5\n"


@pytest.mark.parametrize(
    ("lines", "fix"),
    [
        ("class CFG:\n    epochs = 5", "epochs = CFG.epochs"),
        ("class CFG:\n    LR = 0.5", "learning_rate = CFG.LR"),
        ('config = {"max_cost": 0.5}\nprint(config)', 'max_cost = config["max_cost"]'),
        ("config = dict(max_steps=5)\nprint(config)", 'max_steps = config["max_steps"]'),
        (f"{ARGUMENTS}args = parser.parse_args()\nprint(args)", "batch_size = args.batch_size"),
        (f"{DATACLASS}config = _Config()\nprint(config)", "epochs = config.num_epochs"),
    ],
)
def test_a_setting_inside_a_config_is_refused_until_it_reaches_the_job(tmp_path, lines, fix):
    with pytest.raises(LocalError, match="does not reach the job") as caught:
        job_of(tmp_path, lines)
    assert fix in caught.value.fix
    job_of(tmp_path, f"{lines}\n{fix}")


@pytest.mark.parametrize(
    "lines",
    [
        "class CFG:\n    lr = 0.5\nadam = torch.optim.Adam(model.parameters(), lr=CFG.lr)",
        "class CFG:\n    batch_size = 4\n"
        "data = torch.utils.data.DataLoader(torch.utils.data.TensorDataset(*data), CFG.batch_size)",
        "class CFG:\n    epochs = 5\nmax_steps = CFG.epochs * 3",
        'config = {"max_steps": -1, "epochs": None, 3: 4}\nprint(config)',
        """import json\nearlier = json.loads('{"epochs": 5}')\nprint(earlier)""",
    ],
)
def test_a_config_whose_settings_apply_or_say_nothing_is_accepted(tmp_path, lines):
    assert job_of(tmp_path, lines)[0].model.in_features == 2
