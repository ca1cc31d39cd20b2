"""Measures what a file of 100,000 chats costs the buyer, by watching `cyxnode finetune --dry-run`. Needs Linux.

The chats are random words with log-normal lengths. The model is two narrow layers with SmolLM2's tokenizer, on a hub on
loopback, so that only the data counts. Memory is the peak of the process's anonymous pages, and disk is the peak of its
temporary files.

    PYTHONPATH=benchmarks:tests .venv/bin/python -m finetuning_parts.large_data [CHATS]
"""

from __future__ import annotations

import json
import os
import random
import shutil
import subprocess
import sys
import tempfile
import time
from contextlib import suppress
from pathlib import Path

import psutil
from huggingface_hub import hf_hub_download
from transformers import AutoModelForCausalLM, LlamaConfig

from support.hubs.hub_server import serving

from .chats import PROMPT_SHARE, long_tailed

CHATS = 100_000
MEDIAN_WORDS = 150
LONGEST_WORDS = 4_000
TOKENIZER = "HuggingFaceTB/SmolLM2-135M-Instruct"
MODEL = "benchmark/small"
WORDS = "the of and water house garden window little always under north paper music green table before light road"
POLL_S = 0.05


def measure(chats: int = CHATS) -> dict[str, float]:
    """Return the upload and the temporary files as multiples of the file's size, and the buyer's memory in GB."""
    with tempfile.TemporaryDirectory() as name, serving(Path(name)) as hub:
        folder = Path(name)
        _write_model(folder / MODEL)
        data = folder / "chats.jsonl"
        _write_chats(data, chats)
        environment = os.environ | {
            "HF_ENDPOINT": hub.url,
            "HF_HOME": str(folder / "cache"),
            "CYXNODE_HOME": str(folder / "home"),
            "TMPDIR": name,
            "OMP_NUM_THREADS": "1",
        }
        command = [sys.executable, "-P", "-m", "cyxnode.cli.main", "finetune", MODEL, str(data), "--dry-run", "--json"]
        report = folder / "report.json"
        with report.open("w") as output, subprocess.Popen(command, env=environment, stdout=output) as buyer:
            memory_bytes, disk_bytes = _peaks(buyer)
        if buyer.returncode:
            raise RuntimeError(f"the dry run failed: {report.read_text()}")
        upload_bytes = json.loads(report.read_text().splitlines()[-1])["data_bytes"]
        return {
            "upload_of_file": upload_bytes / data.stat().st_size,
            "disk_of_file": disk_bytes / data.stat().st_size,
            "buyer_peak_gb": memory_bytes / 1e9,
        }


def _write_model(folder: Path) -> None:
    config = LlamaConfig(
        vocab_size=49_152,
        hidden_size=64,
        intermediate_size=128,
        num_hidden_layers=2,
        num_attention_heads=4,
        num_key_value_heads=2,
        max_position_embeddings=131_072,
    )
    AutoModelForCausalLM.from_config(config).save_pretrained(folder)
    for name in ("tokenizer.json", "tokenizer_config.json"):
        shutil.copy(hf_hub_download(TOKENIZER, name), folder)


def _write_chats(path: Path, chats: int) -> None:
    generator = random.Random(0)
    with path.open("w") as file:
        for length in long_tailed(chats, MEDIAN_WORDS, LONGEST_WORDS):
            words = generator.choices(WORDS.split(), k=length)
            border = int(PROMPT_SHARE * length)
            question = {"role": "user", "content": " ".join(words[:border])}
            answer = {"role": "assistant", "content": " ".join(words[border:])}
            print(json.dumps({"messages": [question, answer]}), file=file)


def _peaks(buyer: subprocess.Popen[bytes]) -> tuple[int, int]:
    """Wait for the process, and return the peak bytes of its memory and of its open files that have no name."""
    memory_bytes = disk_bytes = 0
    while buyer.poll() is None:
        with suppress(OSError, psutil.NoSuchProcess):  # The process may close a file or end at any moment.
            memory = psutil.Process(buyer.pid).memory_info()
            memory_bytes = max(memory_bytes, memory.rss - memory.shared)
            files = [path.stat() for path in Path(f"/proc/{buyer.pid}/fd").iterdir()]
            sizes = {file.st_ino: 512 * file.st_blocks for file in files if not file.st_nlink}
            disk_bytes = max(disk_bytes, sum(sizes.values()))
        time.sleep(POLL_S)
    return memory_bytes, disk_bytes


if __name__ == "__main__":
    print(json.dumps(measure(*map(int, sys.argv[1:]))))
