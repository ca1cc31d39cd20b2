"""Hands a job's result back to its Trainer, as if `trainer.train()` had run."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from itertools import count
from pathlib import Path
from statistics import fmean
from typing import Any

from ..attributes import temporary_attributes
from .settings import TrainerData

_TENSORBOARD_FOLDER = "runs"
_LOG_NAMES = {"step": "step", "loss": "loss", "learning_rate": "learning_rate", "validation_loss": "eval_loss"}


def update_state(data: TrainerData, rows: Sequence[Mapping[str, float]], steps_per_epoch: int) -> Any:
    """Fill `trainer.state` from a run's rows of metrics, and return what `trainer.train()` would return."""
    from transformers.trainer_utils import TrainOutput

    state = data.trainer.state
    for row in rows:
        entry = {log_name: row[name] for name, log_name in _LOG_NAMES.items() if name in row}
        state.log_history.append({**entry, "epoch": row["step"] / steps_per_epoch})
    last_row = rows[-1] if rows else {}
    state.max_steps = data.train.steps
    state.global_step = int(last_row.get("step", data.train.steps))
    state.epoch = state.global_step / steps_per_epoch
    epoch_losses = {row.get("epoch"): row["epoch_loss"] for row in rows if "epoch_loss" in row}
    loss = fmean(epoch_losses.values()) if epoch_losses else last_row.get("loss", float("nan"))
    metrics = {"train_loss": loss, "train_runtime": last_row.get("total_time_ms", 0) / 1000, "epoch": state.epoch}
    return TrainOutput(state.global_step, loss, metrics)


def save_model(trainer: Any, job: str) -> Path:
    """Save the model and its tokenizer without pushing them, and return their folder. Raises OSError.

    The script has not asked for this copy, so it must neither replace a file nor join those of another model. It goes
    into `output_dir` if that is empty, and otherwise into a new folder there that is named after the `job`.
    """
    folder = Path(trainer.args.output_dir)
    if any(path.name != _TENSORBOARD_FOLDER for path in folder.glob("*")):
        candidates = (folder / (f"{job}-{number}" if number > 1 else job) for number in count(1))
        folder = next(path for path in candidates if not os.path.lexists(path))
    with temporary_attributes([trainer.args], push_to_hub=False, output_dir=str(folder)):
        trainer.save_model(str(folder))
    return folder
