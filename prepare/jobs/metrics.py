"""The built-in metrics of a training job.

Metrics that can be averaged over batches are outputs of the graph, and the worker reports them during training. The
others need the entire validation set, so this machine computes them afterwards with the trained model.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

import torch
from torch import Tensor

from ...protocol.errors import LocalError

Measure = Callable[[Tensor, Tensor], Tensor]  # from outputs and targets to one number


def accuracy(output: Tensor, target: Tensor) -> Tensor:
    """Return the fraction of targets that are the most likely class. Dimension 1 is the class dimension."""
    return (output.argmax(1 if output.dim() > 1 else 0) == target).float().mean()


def mae(output: Tensor, target: Tensor) -> Tensor:
    """Return the mean absolute error."""
    return (output - target).abs().mean()


def f1(output: Tensor, target: Tensor) -> Tensor:
    """Return the F1 score of class 1 for two classes, or else the macro average over the classes that occur."""
    predictions = output.argmax(1)
    classes = output.shape[1]
    scores = []
    for label in range(classes) if classes > 2 else (1,):
        is_predicted = predictions == label
        is_actual = target == label
        if bool(is_predicted.any() | is_actual.any()):
            scores.append(2 * (is_predicted & is_actual).sum() / (is_predicted.sum() + is_actual.sum()))
    return torch.stack(scores).mean() if scores else torch.tensor(0.0)


def auc(output: Tensor, target: Tensor) -> Tensor:
    """Return the area under the ROC curve of class 1 for two classes, or else the one-vs-rest average."""
    probabilities = output.double().softmax(1)
    labels = range(output.shape[1]) if output.shape[1] > 2 else (1,)
    areas = [_area(probabilities[:, label], target == label) for label in labels]
    return torch.stack(areas).nanmean()


def _area(score: Tensor, positive: Tensor) -> Tensor:
    """Return the fraction of positive-negative pairs in which the positive scores higher. Ties count as half."""
    score = score.contiguous()
    ordered = score.sort().values
    ranks = (torch.searchsorted(ordered, score) + torch.searchsorted(ordered, score, right=True) + 1) / 2
    positives = positive.sum()
    negatives = (~positive).sum()
    area: Tensor = (ranks[positive].sum() - positives * (positives + 1) / 2) / (positives * negatives)
    return area


def r2(output: Tensor, target: Tensor) -> Tensor:
    """Return the coefficient of determination, averaged over the target columns."""
    output = output.double().flatten(1)
    target = target.double().flatten(1)
    return (1 - (output - target).square().sum(0) / (target - target.mean(0)).square().sum(0)).mean()


METRICS: Mapping[str, Measure] = {"accuracy": accuracy, "mae": mae}
DATASET_METRICS: Mapping[str, Measure] = {"f1": f1, "auc": auc, "r2": r2}
PERPLEXITY = "perplexity"  # Derived from the validation loss, so it also works with custom losses.
_FOR_CLASSES = ("accuracy", "f1", "auc", PERPLEXITY)


def ignoring(measure: Measure, ignore_index: int) -> Measure:
    """Wrap a classification metric so that it skips targets equal to `ignore_index`, as the loss does."""
    if measure is accuracy:
        # This uses a mask, because a graph cannot select rows by value.
        def counted_accuracy(output: Tensor, target: Tensor) -> Tensor:
            mask = target != ignore_index
            return ((output.argmax(1) == target) & mask).sum().float() / mask.sum().clamp(min=1)

        return counted_accuracy
    if measure not in (f1, auc):
        return measure
    return lambda output, target: measure(output.movedim(1, -1)[target != ignore_index], target[target != ignore_index])


def for_binary_outputs(measure: Measure, threshold: float) -> Measure:
    """Adapt a classification metric to binary outputs, which are positive above `threshold`."""

    def binary_metric(output: Tensor, target: Tensor) -> Tensor:
        score = output.flatten() - threshold
        return measure(torch.stack([-score, score], 1), target.flatten().round().long())

    return binary_metric


def resolve_metrics(
    metrics: Sequence[str | Measure] | None, is_classification: bool
) -> tuple[dict[str, Measure], dict[str, Measure | None]]:
    """Resolve the requested metrics into per-batch metrics and those that need the entire validation set."""
    if metrics is None:
        return ({"accuracy": accuracy} if is_classification else {}), {}
    batch_metrics = dict[str, Measure]()
    dataset_metrics = dict[str, Measure | None]()
    for metric in metrics:
        if not isinstance(metric, str):
            batch_metrics[getattr(metric, "__name__", f"metric{len(batch_metrics)}")] = metric
            continue
        names = (*METRICS, *DATASET_METRICS, PERPLEXITY)
        if metric not in names:
            fix = f"one of {', '.join(names)}, or a function (output, target)"
            raise LocalError(f"{metric!r} is unknown", field="metrics", fix=fix)
        if (metric in _FOR_CLASSES) != is_classification:
            fix = f"use one of {', '.join(name for name in names if (name in _FOR_CLASSES) == is_classification)}"
            raise LocalError(
                f"{metric!r} is for {'regression' if is_classification else 'classification'}", field="metrics", fix=fix
            )
        if metric in METRICS:
            batch_metrics[metric] = METRICS[metric]
        else:
            dataset_metrics[metric] = DATASET_METRICS.get(metric)
    return batch_metrics, dataset_metrics
