"""Adds a run's result and checkpoints to its key's files. These functions block, and raise OSError or LocalError."""

from __future__ import annotations

import secrets
import shutil
import time
from io import BytesIO
from pathlib import Path

import msgspec

from ...client.requester.adapter import AdapterPlan, export_checkpoint
from ...client.requester.result import Result
from ...common.files import read_or_map
from .adapters import store_adapter
from .stored import Checkpoint
from .training import KeyRun


def store_result(run: KeyRun, result: Result) -> str:
    """Store a fine-tuning's adapter or a graph's weights, and return the file's id."""
    if result.errors:
        raise result.errors[0]
    if "adapter" in result.files:
        return store_adapter(Path(result.files["adapter"]), run.id, run.applied_settings, run.runs.files)
    assert result.weights is not None
    return run.runs.files.add(f"{run.id}.safetensors", "fine-tune-results", BytesIO(result.weights)).id


def store_checkpoint(run: KeyRun, adapter_plan: str, step: int, weights: Path) -> Checkpoint:
    """Store the weights of a saved step. With an encoded `AdapterPlan`, they are stored as an adapter."""
    name = f"{run.id}-{step}"
    runs = run.runs
    if not adapter_plan:
        with weights.open("rb") as content:
            return new_checkpoint(step, runs.files.add(f"{name}.safetensors", "fine-tune-results", content).id)
    folder = runs.work_folder(run.id) / "export"
    plan = AdapterPlan(msgspec.json.decode(adapter_plan, type=AdapterPlan).config, str(folder))
    try:
        export_checkpoint(plan.encode(), run.id, folder, step, read_or_map(weights))
        return new_checkpoint(
            step, store_adapter(folder / f"checkpoint-{step}", name, run.applied_settings, runs.files)
        )
    finally:
        shutil.rmtree(folder, ignore_errors=True)


def new_checkpoint(step: int, file_id: str) -> Checkpoint:
    checkpoint_id = f"ftckpt-{secrets.token_hex(12)}"
    return Checkpoint(id=checkpoint_id, created_at=int(time.time()), step_number=step, result_file=file_id)
