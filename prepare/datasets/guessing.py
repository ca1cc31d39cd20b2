"""Computes the score of a model that ignores its input, which a trained model must beat."""

from __future__ import annotations

import numpy as np

from ...executor.data.columns import Columns
from .preprocessing import Preprocessing


def guessing_metrics(
    train: Columns, validation: Columns | None, loss: object, preprocessing: Preprocessing | None = None
) -> dict[str, float]:
    """Return the `accuracy` of the validation set's most common class, or the `loss` of the training mean.

    `targets` is the number of values that are scored. `mse_scale` or `mae_scale`, after the loss, is the factor that
    gives a regression's errors the target's unit. `leaks` counts any inputs that give the target away.
    The result is empty for any other task.
    """
    if validation is None or "y" not in train or "y" not in validation:
        return {}
    known = np.asarray(train["y"])
    targets = np.asarray(validation["y"])
    if known.dtype.kind not in "biuf":
        return {}
    leaks = {"leaks": len(preprocessing.leaks)} if preprocessing is not None and preprocessing.leaks else {}
    if loss in ("mse", "mae") or (loss is None and known.dtype.kind == "f"):
        errors = np.abs(targets - known.mean(axis=0, dtype=np.float64))
        metrics = {"loss": float((errors if loss == "mae" else errors**2).mean()), "targets": targets.size}
        if preprocessing is not None:
            metrics["mae_scale" if loss == "mae" else "mse_scale"] = preprocessing.target.scale
        return metrics | leaks
    if known.dtype.kind == "f" and (known.size != len(known) or (known % 1).any()):
        return {}
    targets = targets[targets >= 0]
    if not targets.size:
        return {}
    _, counts = np.unique(targets, return_counts=True)
    return {"accuracy": float(counts.max() / targets.size), "targets": targets.size, **leaks}
