"""Bad input and a missing network are reported before torch is imported."""

import subprocess
import sys

import pytest

from support.processes.commands import environment

REFUSALS = {
    "finetune me/tiny missing.jsonl": "missing.jsonl: does not exist",
    "finetune ./missing chats.jsonl": "model: ./missing does not exist",
    "finetune me/tiny chats.jsonl --adapter missing": "adapter: missing does not exist",
    "finetune me/tiny chats.jsonl --validation missing.jsonl": "missing.jsonl: does not exist",
    "finetune me/tiny chats.jsonl --validation 1.5": "validation: 1.5 is not allowed",
    "finetune me/tiny chats.jsonl --epochs 0": "epochs: 0 is not allowed",
    "finetune me/tiny chats.jsonl --lr nan": "learning_rate: nan is not allowed",
    "finetune me/tiny chats.jsonl --best": "best: needs a validation set",
    "finetune me/tiny chats.jsonl": "no network is known",
    "submit train missing.py": "job: missing.py does not exist",
    "submit train job.py --gpus 0": "gpus: 0 is not allowed",
    "submit train job.py --pack missing/job.order": "pack: missing does not exist",
    "submit train job.py": "no network is known",
    "submit predict job.py --weights missing": "weights: missing does not exist",
    "submit predict job.py --data missing.csv": "missing.csv: does not exist",
    "submit predict job.py": "no network is known",
    "cyxnode.finetune('me/tiny', 'missing.jsonl')": "missing.jsonl: does not exist",
    "cyxnode.finetune('me/tiny', 'chats.jsonl', batch_size=0)": "batch_size: 0 is not allowed",
    "cyxnode.finetune('me/tiny', 'chats.jsonl')": "no network is known",
    "cyxnode.estimate('me/tiny', 'chats.jsonl')": "no network is known",
    "cyxnode.Client().submit('job.py')": "no network is known",
}
PROGRAM = """
import sys
sys.modules["torch"] = sys.modules["transformers"] = None  # importing them fails
import cyxnode
from cyxnode.cli.main import cli
for call in sys.argv[1:]:
    try:
        eval(call) if "(" in call else cli.main(call.split(), standalone_mode=False)
    except cyxnode.LocalError as error:
        print(error)
"""


@pytest.mark.slow
def test_refusals_need_neither_torch_nor_transformers(tmp_path):
    for name in ("chats.jsonl", "job.py"):
        (tmp_path / name).touch()
    command = [sys.executable, "-c", PROGRAM, *REFUSALS]
    process = subprocess.run(command, cwd=tmp_path, env=environment(tmp_path), capture_output=True, text=True)
    assert process.returncode == 0, process.stderr
    for (call, expected), error in zip(REFUSALS.items(), process.stdout.splitlines(), strict=True):
        assert expected in error, call
