"""Two real fine-tunings, each paid and judged on a local network of real processes.

DistilBERT takes about 16 GB of memory, so a lock keeps them from running side by side.
"""

from __future__ import annotations

import fcntl
import json
import re
import subprocess
import sys
from pathlib import Path

import pytest
import torch

from support.processes.commands import environment, in_process

pytestmark = [pytest.mark.long, pytest.mark.soak]
EXAMPLES = Path(__file__).parents[2] / "examples"
WITHIN_S = 1_500.0  # for a hang; not a measure of speed
SMOLLM2 = "HuggingFaceTB/SmolLM2-135M-Instruct"


def run_example(name: str, repository: str, home: Path) -> str:
    """What the script prints. Skips the test where there is no hub."""
    pytest.importorskip("peft", reason="NO PEFT HERE: python -m cyxnode.install --extras finetune")
    from cyxnode.prepare.jobs.hub_index import read_index
    from cyxnode.protocol.errors import TransientError

    try:
        read_index(repository)
    except TransientError as error:
        pytest.skip(f"NO HUB HERE: {error}")
    with open(__file__) as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        command = [sys.executable, str(EXAMPLES / name)]
        result = subprocess.run(
            command, cwd=home, env=environment(home), capture_output=True, text=True, timeout=WITHIN_S
        )
    assert result.returncode == 0, result.stderr[-3_000:]
    assert " completed for " in result.stdout
    return result.stdout + result.stderr


def check_receipt(path: Path, precision: str) -> None:
    receipt = json.loads(path.read_text())
    assert receipt["precision"] == precision
    assert len(receipt["verified_by"]) == 1
    assert receipt["paid"]["worker"] > 0 and receipt["paid"]["jurors"] > 0
    assert in_process(path.parent, "receipt", "verify", str(path)).returncode == 0


def test_all_weights_of_distilbert_are_fine_tuned_in_float32(tmp_path: Path) -> None:
    from huggingface_hub import hf_hub_download
    from safetensors.torch import load_file

    output = run_example("distilbert.py", "distilbert/distilbert-base-uncased", tmp_path)
    check_receipt(tmp_path / "sentiment" / "receipt.json", "float32")
    before, after = map(float, re.search(r"loss before (\S+), after (\S+)", output).groups())
    assert after < 0.7 * before
    start = load_file(hf_hub_download("distilbert/distilbert-base-uncased", "model.safetensors"))
    trained = load_file(tmp_path / "sentiment" / "model.safetensors")
    matrices = [name for name, value in start.items() if name in trained and value.dim() == 2]
    assert len(matrices) == 38 and not any(torch.equal(start[name], trained[name]) for name in matrices)


def test_a_lora_of_smollm2_is_trained_in_bf16_on_weights_from_the_hub(tmp_path: Path) -> None:
    run_example("lora_from_hub.py", SMOLLM2, tmp_path)
    check_receipt(tmp_path / "adapter" / "run" / "receipt.json", "bf16")

    from peft import PeftModel
    from transformers import AutoModelForCausalLM, AutoTokenizer

    from cyxnode.prepare.jobs.fitting import tensors_of
    from cyxnode.prepare.jobs.job import load_named

    batch = tensors_of(
        load_named(EXAMPLES / "lora.jsonl", tokenizer=AutoTokenizer.from_pretrained(SMOLLM2)), slice(None)
    )
    base = AutoModelForCausalLM.from_pretrained(SMOLLM2, dtype=torch.float32)
    with torch.no_grad():
        before = base(**batch).loss
        assert PeftModel.from_pretrained(base, tmp_path / "adapter")(**batch).loss < 0.7 * before
