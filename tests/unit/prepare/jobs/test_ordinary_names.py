"""Common lines of PyTorch programs work in a job file."""

import pytest
import torch

from cyxnode.prepare.jobs.job_file import read_job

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
