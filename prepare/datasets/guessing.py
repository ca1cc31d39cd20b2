"""Computes the score of a model that ignores its input, which a trained model must beat."""

from __future__ import annotations

import numpy as np

from ...executor.data.columns import Columns


def guessing_metrics(train: Columns, validation: Columns | None, loss: object) -> dict[str, float]:
    """Return the validation `accuracy` of the most common training class, or the `loss` of the training mean.

    `targets` is the number of values that are scored. The result is empty for any other task.
    """
    if validation is None or "y" not in train or "y" not in validation:
        return {}
    known = np.asarray(train["y"])
    targets = np.asarray(validation["y"])
    if known.dtype.kind not in "biuf":
        return {}
    if loss in ("mse", "mae") or (loss is None and known.dtype.kind == "f"):
        errors = np.abs(targets - known.mean(axis=0, dtype=np.float64))
        return {"loss": float((errors if loss == "mae" else errors**2).mean()), "targets": targets.size}
    if known.dtype.kind == "f" and (known.size != len(known) or (known % 1).any()):
        return {}
    classes, counts = np.unique(known[known >= 0], return_counts=True)
    targets = targets[targets >= 0]
    if not (classes.size and targets.size):
        return {}
    return {"accuracy": float((targets == classes[counts.argmax()]).mean()), "targets": targets.size}
