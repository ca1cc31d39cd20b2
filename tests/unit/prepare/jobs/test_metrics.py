"""Dataset metrics match scikit-learn, and each is restricted to its kind of target."""

from __future__ import annotations

import pytest
import torch

from cyxnode.prepare.jobs.metrics import accuracy, auc, f1, for_binary_outputs, r2, resolve_metrics
from cyxnode.protocol.errors import LocalError


@pytest.mark.slow
@pytest.mark.parametrize("classes", [2, 4])
def test_classification_metrics_match_scikit_learn(classes: int) -> None:
    from sklearn import metrics

    drawn = torch.Generator().manual_seed(classes)
    output = torch.randn(300, classes, generator=drawn).mul(2).round()  # tied scores
    target = (output + 4 * torch.randn(300, classes, generator=drawn)).argmax(1)
    shares = output.double().softmax(1).numpy()
    average = "binary" if classes == 2 else "macro"
    assert float(f1(output, target)) == pytest.approx(metrics.f1_score(target, output.argmax(1), average=average))
    expected = metrics.roc_auc_score(target, shares[:, 1] if classes == 2 else shares, multi_class="ovr")
    assert float(auc(output, target)) == pytest.approx(expected)


@pytest.mark.slow
def test_r2_matches_scikit_learn() -> None:
    from sklearn import metrics

    target = torch.randn(50, 2, generator=torch.Generator().manual_seed(1)) + 5
    output = target + torch.linspace(-1, 1, 50)[:, None]
    assert float(r2(output, target)) == pytest.approx(metrics.r2_score(target, output))


@pytest.mark.slow
def test_binary_metrics_match_scikit_learn() -> None:
    from sklearn import metrics

    drawn = torch.Generator().manual_seed(3)
    output = torch.randn(200, 1, generator=drawn)
    target = (output + torch.randn(200, 1, generator=drawn) > 0).float()
    for found, limit in ((output, 0.0), (output.sigmoid(), 0.5)):
        measured = [float(for_binary_outputs(one, limit)(found, target)) for one in (accuracy, f1, auc)]
        expected = [metrics.accuracy_score(target, output > 0), metrics.f1_score(target, output > 0)]
        assert measured == pytest.approx([*expected, metrics.roc_auc_score(target, output)])


def test_a_metric_for_another_kind_of_target_is_refused() -> None:
    assert resolve_metrics(None, True) == ({"accuracy": accuracy}, {})
    assert resolve_metrics(["accuracy", "f1", "perplexity"], True) == (
        {"accuracy": accuracy},
        {"f1": f1, "perplexity": None},
    )
    assert list(resolve_metrics([lambda output, target: output.max(), r2], False)[0]) == ["<lambda>", "r2"]
    for metric, classed, message in (
        ("f2", True, "'f2' is unknown .*f1, auc, r2"),
        ("r2", True, "'r2' is for regression .*accuracy, f1"),
        ("accuracy", False, "'accuracy' is for classification .*mae, r2"),
    ):
        with pytest.raises(LocalError, match=message):
            resolve_metrics([metric], classed)
