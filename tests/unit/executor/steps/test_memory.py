"""The announced memory against what CUDA's allocator reserves. `benchmarks/finetuning.py` has the real sizes."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

BENCHMARKS = Path(__file__).parents[4] / "benchmarks"
SCRIPT = """
import json

import finetuning_parts.memory  # puts the tests on the path
from cyxnode.executor.device.determinism import configure_environment, pin_torch

configure_environment()
pin_torch()
from finetuning_parts.shapes import MODELS, lora_order
from support.training.vram_peaks import juror, peaks, sampling_juror, trial, worker

from cyxnode.executor.steps.order import memory_bytes

config = MODELS["Llama 3.2 1B"]
config.num_hidden_layers = 3
checked = lora_order(config, 1, 4_096, "bf16", "nf4")
announced = memory_bytes(checked)
print(json.dumps([announced, *(peaks(checked, role, announced) for role in (worker, trial, juror, sampling_juror))]))
"""


@pytest.mark.gpu
def test_worker_trial_and_juror_fit_the_announced_memory_and_need_most_of_it():
    environment = os.environ | {"MOCK_CUDA": '{"numbers": false}', "PYTHONPATH": str(BENCHMARKS)}
    done = subprocess.run([sys.executable, "-c", SCRIPT], env=environment, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr[-2_000:]
    announced, *peaks = json.loads(done.stdout)
    assert 0.7 * announced < max(allocated for _, allocated in peaks)
    assert max(reserved for reserved, _ in peaks) <= announced
