"""A plain installation trains a plain model: nothing on that path imports a package of an extra."""

import subprocess
import sys

import pytest

from support.processes.commands import environment

PROGRAM = """
import sys
optional = "accelerate datasets gguf huggingface_hub pandas peft PIL pyarrow sklearn tokenizers transformers trl"
sys.modules.update(dict.fromkeys(optional.split()))  # importing them fails
import cyxnode
for name in set(cyxnode.__all__) - {"from_hub", "link_to_hub"}:
    getattr(cyxnode, name)
import cyxnode.gateway.app, cyxnode.gateway.capture.child, cyxnode.node.provider
from cyxnode.cli.main import cli
cli.main(["submit", "train", "job.py", "--pack", "job.order"])
"""
JOB = """
import torch
model = torch.nn.Linear(4, 1)
data = torch.rand(64, 4), torch.rand(64, 1)
loss = "mse"
"""


@pytest.mark.slow
def test_a_job_is_prepared_without_any_extra(tmp_path):
    (tmp_path / "job.py").write_text(JOB)
    command = [sys.executable, "-c", PROGRAM]
    process = subprocess.run(command, cwd=tmp_path, env=environment(tmp_path), capture_output=True, text=True)
    assert process.returncode == 0, process.stderr
    assert (tmp_path / "job.order").exists()
