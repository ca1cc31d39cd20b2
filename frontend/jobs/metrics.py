"""What a training can be measured by, by name.

A mean over batches is an output of the program, so the worker tells it all along. Others follow from all held-out
examples together, and no mean of theirs is right: this machine computes them in the end, with the trained model.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

import torch
from torch import Tensor

from ...protocol.errors import LocalError

Measure = Callable[[Tensor, Tensor], Tensor]  # from outputs and targets to one number


def accuracy(output: Tensor, target: Tensor) -> Tensor:
    """Share of targets that are the likeliest class. Classes lie along the second side, as in cross_entropy."""
    return (output.argmax(1 if output.dim() > 1 else 0) == target).float().mean()


def mae(output: Tensor, target: Tensor) -> Tensor:
    """Mean absolute error."""
    return (output - target).abs().mean()


def f1(output: Tensor, target: Tensor) -> Tensor:
    """Harmonic mean of precision and recall: of class 1 when there are two, else the mean over the classes that there
    are among outputs or targets."""
    found = output.argmax(1)
    classes = output.shape[1]
    scores = []
    for label in range(classes) if classes > 2 else (1,):
        said = found == label
        true = target == label
        if bool(said.any() | true.any()):
            scores.append(2 * (said & true).sum() / (said.sum() + true.sum()))
    return torch.stack(scores).mean() if scores else torch.tensor(0.0)


def auc(output: Tensor, target: Tensor) -> Tensor:
    """Area under the ROC curve: of class 1 when there are two, else the mean of each class against all others."""
    shares = output.double().softmax(1)
    labels = range(output.shape[1]) if output.shape[1] > 2 else (1,)
    areas = [_area(shares[:, label], target == label) for label in labels]
    return torch.stack(areas).nanmean()


def _area(score: Tensor, positive: Tensor) -> Tensor:
    """How often a positive one has the higher score, out of all pairs; half where both have the same."""
    score = score.contiguous()
    ordered = score.sort().values
    ranks = (torch.searchsorted(ordered, score) + torch.searchsorted(ordered, score, right=True) + 1) / 2
    yes = positive.sum()
    no = (~positive).sum()
    area: Tensor = (ranks[positive].sum() - yes * (yes + 1) / 2) / (yes * no)
    return area


def r2(output: Tensor, target: Tensor) -> Tensor:
    """Share of the targets' variance that the outputs explain; the mean over several targets."""
    output = output.double().flatten(1)
    target = target.double().flatten(1)
    return (1 - (output - target).square().sum(0) / (target - target.mean(0)).square().sum(0)).mean()


METRICS: Mapping[str, Measure] = {"accuracy": accuracy, "mae": mae}
WHOLE_METRICS: Mapping[str, Measure] = {"f1": f1, "auc": auc, "r2": r2}
PERPLEXITY = "perplexity"  # follows from the held-out loss, so it is there for losses of the user's own, too
_FOR_CLASSES = ("accuracy", "f1", "auc", PERPLEXITY)


def ignoring(measure: Measure, ignored: int) -> Measure:
    """A metric of classes that leaves out targets equal to `ignored`, as the loss does."""
    if measure is accuracy:

        def counted_accuracy(output: Tensor, target: Tensor) -> Tensor:  # a graph cannot select by value
            counted = target != ignored
            return ((output.argmax(1) == target) & counted).sum().float() / counted.sum().clamp(min=1)

        return counted_accuracy
    if measure not in (f1, auc):
        return measure
    return lambda output, target: measure(output.movedim(1, -1)[target != ignored], target[target != ignored])


def of_yes_or_no(measure: Measure, limit: float) -> Measure:
    """The same for outputs that say yes or no each: yes from `limit` on."""

    def measured(output: Tensor, target: Tensor) -> Tensor:
        yes = output.flatten() - limit
        return measure(torch.stack([-yes, yes], 1), target.flatten().round().long())

    return measured


def measures_of(
    wanted: Sequence[str | Measure] | None, classed: bool
) -> tuple[dict[str, Measure], dict[str, Measure | None]]:
    """Those of each batch, and those of all held-out examples. `classed`: targets are classes."""
    if wanted is None:
        return ({"accuracy": accuracy} if classed else {}), {}
    found = dict[str, Measure]()
    whole = dict[str, Measure | None]()
    for one in wanted:
        if not isinstance(one, str):
            found[getattr(one, "__name__", f"metric{len(found)}")] = one
            continue
        if one not in (known := (*METRICS, *WHOLE_METRICS, PERPLEXITY)):
            fix = f"one of {', '.join(known)}, or a function (output, target)"
            raise LocalError(f"{one!r} is unknown", field="metrics", fix=fix)
        if (one in _FOR_CLASSES) != classed:
            fix = f"use one of {', '.join(name for name in known if (name in _FOR_CLASSES) == classed)}"
            raise LocalError(
                f"{one!r} is for {'regression' if classed else 'classification'}", field="metrics", fix=fix
            )
        if one in METRICS:
            found[one] = METRICS[one]
        else:
            whole[one] = WHOLE_METRICS.get(one)
    return found, whole
