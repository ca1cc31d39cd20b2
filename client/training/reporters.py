"""Writes a training's metrics to TensorBoard, Weights & Biases and MLflow.

`report_to` uses the names of transformers' Trainer, such as train/loss and eval/loss. A TensorBoard folder alone, and
runs that the program has open, get the names of `Run.metrics`. A reporter that fails is dropped with a warning.
"""

from __future__ import annotations

import os
import socket
import sys
import time
import warnings
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from importlib.util import find_spec
from os import PathLike
from pathlib import Path
from typing import Any

from ...common.hints import pip_command
from ...common.phases import begin_phase
from ...common.screen import print_notes
from ...protocol.causes import shortened
from ...protocol.errors import LocalError, file_errors
from ...scheduler.buyer.terms import REPORTERS
from .chart import DERIVED, VALIDATION_PREFIX

Record = Callable[[Mapping[str, float]], None]  # takes one row of metrics, including its step
Reporter = Callable[[Mapping[str, float], int], None]
Folder = str | PathLike[str] | None
UPLOAD_TIMEOUT_S = 60.0  # how long Weights & Biases may keep uploading after the job ends


def check_reporters(report_to: Collection[str] | None, tensorboard: Folder = None) -> None:
    """Raise LocalError if a reporter's library or login is missing. This contacts no server."""
    selection = _select_reporters(report_to)
    if "tensorboard" in selection or tensorboard is not None:
        begin_phase("loading TensorBoard")
        _summary_writer()
    if "wandb" in selection:
        _import_wandb()


@contextmanager
def open_reporters(
    report_to: Collection[str] | None, tensorboard: Folder = None, *, name: str = "", output: Folder = None
) -> Iterator[Record]:
    """Yield a function that writes a row of metrics to all selected reporters.

    Raises LocalError if a reporter cannot start, so call this before paying. TensorBoard's default folder is inside
    `output`.
    """
    selection = _select_reporters(report_to)
    reporters = dict[str, Reporter]()

    def record(row: Mapping[str, float]) -> None:
        metrics = {key: value for key, value in row.items() if key != "step"}
        for label, report in tuple(reporters.items()):
            if not _attempt(label, report, metrics, int(row["step"])):
                del reporters[label]

    with ExitStack() as stack:
        if "tensorboard" in selection:
            default = Path(output or "", "runs", f"{time.strftime('%b%d_%H-%M-%S')}_{socket.gethostname()}")
            folder = tensorboard or os.environ.get("TENSORBOARD_LOGGING_DIR") or default
            reporters["TensorBoard"] = _with_trainer_names(_open_tensorboard(stack, folder))
            print_notes([f"metrics go to TensorBoard: tensorboard --logdir {os.fspath(folder)}"])
        elif tensorboard is not None:
            reporters["TensorBoard"] = _open_tensorboard(stack, tensorboard)
        if "wandb" in selection:
            reporters["Weights & Biases"] = _with_trainer_names(_open_wandb(stack, name))
        if report_to is None:
            reporters |= _active_run_reporters()
        yield record


def _select_reporters(report_to: Collection[str] | None) -> Collection[str]:
    selection = report_to or ()
    return [name for name in REPORTERS if name in selection or ("all" in selection and find_spec(name))]


def _attempt(label: str, action: Callable[..., object], *arguments: Any) -> bool:
    try:
        action(*arguments)
    except Exception as error:  # a third-party client may raise anything
        message = f"metrics no longer go to {label}: {error}"
        try:
            warnings.warn_explicit(message, UserWarning, "cyxnode", 0)
        except UserWarning:  # warnings are errors here, and an error would cancel the job
            print_notes([message])
        return False
    return True


def _with_trainer_names(report: Reporter) -> Reporter:
    """Wrap `report` so that it uses the metric names of transformers' Trainer.

    `epoch` is omitted, because Trainer's is a fraction and ours is an index. A step's metrics may arrive in parts, so
    values that were already reported are skipped.
    """
    last_values: dict[str, tuple[int, float]] = {}

    def report_renamed(metrics: Mapping[str, float], step: int) -> None:
        trainer_metrics = {
            f"eval/{key.removeprefix(VALIDATION_PREFIX)}"
            if key.startswith(VALIDATION_PREFIX)
            else f"train/{key}": value
            for key, value in metrics.items()
            if key not in ("epoch", *DERIVED)
        }
        if new := {key: value for key, value in trainer_metrics.items() if last_values.get(key) != (step, value)}:
            last_values.update({key: (step, value) for key, value in new.items()})
            report(new, step)

    return report_renamed


def _summary_writer() -> Any:
    try:
        from torch.utils.tensorboard import SummaryWriter
    except ImportError:
        raise LocalError("is not installed", field="tensorboard", fix=pip_command("tensorboard")) from None
    return SummaryWriter


def _open_tensorboard(stack: ExitStack, folder: str | PathLike[str]) -> Reporter:
    with file_errors(folder, field="tensorboard", fix="choose another folder"):
        writer = _summary_writer()(os.fspath(folder), flush_secs=10)
    stack.callback(_attempt, "TensorBoard", writer.close)

    def report(metrics: Mapping[str, float], step: int) -> None:
        for key, value in metrics.items():
            writer.add_scalar(key, value, step)

    return report


def _import_wandb() -> Any:
    try:
        import wandb
        from wandb.sdk.wandb_setup import singleton  # `wandb.setup` would start its service, which calls home
    except ImportError:
        raise LocalError("wandb is not installed", field="report_to", fix=pip_command("wandb")) from None
    with _starting_wandb():
        is_local = wandb.run is not None or singleton().settings.mode in ("offline", "dryrun", "disabled")
        if not is_local and not wandb.login(prompt=False, verify=False):
            raise PermissionError("you are not logged in")
    return wandb


@contextmanager
def _starting_wandb() -> Iterator[None]:
    try:
        yield
    except Exception as error:
        fix = "run `wandb login`, or set WANDB_API_KEY or WANDB_MODE=offline"
        raise LocalError(shortened(f"wandb cannot start: {error}", 300), field="report_to", fix=fix) from None


def _open_wandb(stack: ExitStack, name: str) -> Reporter:
    """Return a reporter for the caller's open run, which stays open, or for a new run that ends with `stack`.

    Step numbers can repeat after a failover, so they are logged as a custom axis.
    """
    wandb = _import_wandb()
    with _starting_wandb():
        if (run := wandb.run) is None:
            settings = wandb.Settings(console="off", finish_timeout=UPLOAD_TIMEOUT_S)
            project = os.environ.get("WANDB_PROJECT", "cyxnode")
            name = os.environ.get("WANDB_NAME", name)
            run = wandb.init(project=project, name=name or None, settings=settings)

            @stack.push
            def end(failure: type[BaseException] | None, *_: object) -> None:
                _attempt("Weights & Biases", run.finish, int(failure is not None))

        run.define_metric("train/global_step")
        run.define_metric("*", step_metric="train/global_step", step_sync=True)
    return lambda metrics, step: run.log({**metrics, "train/global_step": step})


def _active_run_reporters() -> dict[str, Reporter]:
    mlflow: Any = sys.modules.get("mlflow")
    run: Any = getattr(sys.modules.get("wandb"), "run", None)
    reporters: dict[str, Reporter] = {}
    if mlflow is not None and mlflow.active_run() is not None:
        reporters["MLflow"] = lambda metrics, step: mlflow.log_metrics(dict(metrics), step=step)
    if run is not None:
        reporters["Weights & Biases"] = lambda metrics, step: run.log(dict(metrics), step=step)
    return reporters
