"""Measures the share of the time for reading and tokenizing 50,000 chats that the audit of their records takes.

PYTHONPATH=benchmarks .venv/bin/python -m finetuning_parts.audit_share

With about 130 SmolLM2 tokens per chat, it took 4.3 of 50 CPU seconds on a two-core x86-64 machine.
"""

from __future__ import annotations

import json
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any
from unittest.mock import patch

from cyxnode.prepare.readers import chats
from cyxnode.prepare.readers.audit import RecordAudit
from cyxnode.prepare.readers.record_decoding import decoded_record

from .chats import write_arithmetic_chats

CHATS = 50_000
MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"


def cpu_seconds() -> dict[str, float]:
    """Return the CPU time in total, of the audit, and of restoring the records from their container."""
    from transformers import AutoTokenizer

    seconds = dict[str, float]()

    def timed(name: str, function: Callable[..., Any]) -> Callable[..., Any]:
        def wrapper(*arguments: Any) -> Any:
            start = time.process_time()
            result = function(*arguments)
            seconds[name] = seconds.get(name, 0) + time.process_time() - start
            return result

        return wrapper

    tokenizer = AutoTokenizer.from_pretrained(MODEL)
    with (
        tempfile.TemporaryDirectory() as folder,
        patch.object(RecordAudit, "check", timed("audit", RecordAudit.check)),
        patch.object(chats, "decoded_record", timed("restoring", decoded_record)),
    ):
        path = write_arithmetic_chats(Path(folder, "chats.jsonl"), CHATS)
        examples = timed("total", chats.chat_tokens)(path, tokenizer, 2_048)
    assert not examples.notes, examples.notes
    return seconds


if __name__ == "__main__":
    print(json.dumps(cpu_seconds()))
