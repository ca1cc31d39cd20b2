"""Measures how soon the studio's Fine-tune screen previews 100,000 chats, with SmolLM2's tokenizer already loaded.

Both times begin when the file is chosen, so they include its upload. One ends when the first example is shown, and the
other when the error in the file's last line is. The quote tokenizes the same file meanwhile, as it does for a user.
"""

from __future__ import annotations

import json
import tempfile
import time
from pathlib import Path
from typing import Any

from huggingface_hub import snapshot_download

from support.gateway.browsers import strict_page
from support.gateway.studio_world import Studio

MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"
CHATS = 100_000
TIMEOUT_MS = 1_800_000


def write_chats(path: Path) -> None:
    """Write distinct chats and then a bad line, which shows whether the whole file is checked."""
    with path.open("w", encoding="utf-8") as file:
        for number in range(CHATS):
            question = {"role": "user", "content": f"Where is my order {number}, and when will it arrive?"}
            answer = {"role": "assistant", "content": f"Order {number} has left our warehouse. " * (1 + number % 5)}
            file.write(json.dumps({"messages": [question, answer]}) + "\n")
        file.write("{not JSON\n")


def measure(browser: Any, studio: Studio) -> dict[str, float]:
    model = snapshot_download(MODEL, allow_patterns=["config.json", "*token*.json"])
    with strict_page(browser) as page, tempfile.TemporaryDirectory() as folder:
        path = Path(folder, "large.jsonl")
        write_chats(path)
        page.set_default_timeout(TIMEOUT_MS)
        page.goto(studio.link("/finetune"))
        page.get_by_label("Base model").fill(model)
        page.get_by_text("Has a chat template").wait_for()
        start_s = time.perf_counter()
        page.get_by_label("Training data").set_input_files(path)
        page.wait_for_function("() => document.querySelector('.finetune-sample mark')")
        preview_s = time.perf_counter() - start_s
        page.get_by_text(f"Line {CHATS + 1}", exact=True).wait_for()
        whole_file_s = time.perf_counter() - start_s
        page.get_by_role("button", name="Clear").click()
        return {
            "preview_s": preview_s,
            "preview_whole_file_s": whole_file_s,
            "preview_file_mb": path.stat().st_size / 1e6,
        }
