"""The models and the example data that the Fine-tune screen offers to a new user."""

from __future__ import annotations

from io import BytesIO
from pathlib import Path

from ...files.files import File, Files

SUGGESTED_MODELS = (
    {"id": "HuggingFaceTB/SmolLM2-135M-Instruct", "title": "SmolLM2 135M", "note": "Runs on a CPU"},
    {"id": "HuggingFaceTB/SmolLM2-360M-Instruct", "title": "SmolLM2 360M", "note": "Small GPU"},
    {"id": "meta-llama/Llama-3.2-1B-Instruct", "title": "Llama 3.2 1B", "note": "8 GB GPU, gated"},
    {"id": "Qwen/Qwen3-4B", "title": "Qwen3 4B", "note": "12 GB GPU"},
)
_EXAMPLE = Path(__file__).resolve().parents[3] / "examples" / "chats.jsonl"


def example_file(files: Files) -> File:
    """Return the example conversations as one of a key's files, and add them if necessary. Raises LocalError."""
    content = _EXAMPLE.read_bytes()
    for file in files.records.all():
        if (file.filename, file.bytes) == (_EXAMPLE.name, len(content)) and files.path(file).read_bytes() == content:
            return file
    return files.add(_EXAMPLE.name, "fine-tune", BytesIO(content))
