"""Every example can be read, and learns what it says that it does."""

from __future__ import annotations

import runpy
import sys
from functools import cache
from pathlib import Path

import pytest
from PIL import Image

from cyxnode.client.training.measuring import dataset_metrics
from cyxnode.executor.data.tensors import write_tensors
from cyxnode.executor.steps.layout import array_of
from cyxnode.executor.steps.order import check_order
from cyxnode.prepare.jobs.job import prepare
from cyxnode.prepare.jobs.job_file import read_job
from support.training.training_orders import finished

EXAMPLES = Path(__file__).parents[3] / "examples"
PROMISED = {
    "autoencoder": {"loss": (0, 0.02)},
    "diabetes": {"loss": (0, 48), "r2": (0.4, 1)},
    "digits": {"accuracy": (0.97, 1)},
    "going_on": {"accuracy": (0.86, 1)},
    "lstm": {"mae": (0, 0.1), "r2": (0.97, 1)},
    "shapes": {"accuracy": (0.98, 1)},
    "tiny_lm": {"accuracy": (0.9, 1)},
    "tumours": {"accuracy": (0.95, 1), "f1": (0.95, 1), "auc": (0.98, 1)},
}
"""Of each job file: held-out metrics, lowest and highest."""
COSTLY = {"autoencoder", "lstm", "shapes", "tiny_lm"}  # Only soak tests train these.
SCRIPTS = {"distilbert", "lora_from_hub", "predict_pictures"}


@pytest.fixture(autouse=True)
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Provide a working directory, and clear the examples from the module cache."""
    monkeypatch.chdir(tmp_path)
    for name in PROMISED:
        monkeypatch.delitem(sys.modules, name, raising=False)
    return tmp_path


@cache
def trained(name: str) -> tuple[dict[str, float], bytes]:
    """Held-out metrics, and the weights, after the whole job in this process."""
    overrides = {"validation": EXAMPLES / "tiny_lm.txt"} if name == "tiny_lm" else {}  # It promises to memorize it.
    job, _ = read_job(EXAMPLES / f"{name}.py", overrides)
    prepared = prepare(job)
    checked = check_order(prepared.order, prepared.blobs)
    _, _, outcome = finished(checked)
    figures = (micro / 1e6 for micro in outcome.metrics_micro)
    metrics = dict(zip(checked.program.training.metrics, figures, strict=True))
    return metrics | dataset_metrics(prepared, outcome.weights), outcome.weights


def test_every_example_is_covered_by_these_tests() -> None:
    assert {path.stem for path in EXAMPLES.glob("*.py")} == PROMISED.keys() | SCRIPTS


@pytest.mark.slow
@pytest.mark.parametrize("name", PROMISED)
def test_examples_are_jobs(name: str, folder: Path) -> None:
    model = read_job(EXAMPLES / "digits.py")[0].model
    weights = {name: array_of(tensor) for name, tensor in model.state_dict().items()}
    (folder / "digits.safetensors").write_bytes(write_tensors(weights))
    job, terms = read_job(EXAMPLES / f"{name}.py")
    assert sum(weight.numel() for weight in job.model.parameters()) < 200_000
    assert terms.budget


@pytest.mark.long
@pytest.mark.parametrize("name", [pytest.param(one, marks=[pytest.mark.soak] * (one in COSTLY)) for one in PROMISED])
@pytest.mark.filterwarnings("ignore:.*also trained on")
def test_examples_learn_what_they_promise(name: str, folder: Path) -> None:
    if name == "going_on":
        (folder / "digits.safetensors").write_bytes(trained("digits")[1])
    found, _ = trained(name)
    for metric, (least, most) in PROMISED[name].items():
        assert least <= found[metric] <= most, f"{metric} is {found[metric]}"


@pytest.mark.long
@pytest.mark.soak
def test_the_example_classifies_a_folder_of_images(
    folder: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    (folder / "shapes.safetensors").write_bytes(trained("shapes")[1])
    (folder / "pictures").mkdir()
    monkeypatch.syspath_prepend(EXAMPLES)
    script = runpy.run_path(str(EXAMPLES / "predict_pictures.py"))
    drawn = runpy.run_path(str(EXAMPLES / "shapes.py"))
    for number, (shape, picture) in enumerate(zip(drawn["labels"][:9], drawn["data"][0][:9], strict=True)):
        name = f"{number}-{drawn['SHAPES'][shape]}.png"
        Image.fromarray(picture.transpose(1, 2, 0)).save(folder / "pictures" / name)
    script["main"](str(folder / "shapes.safetensors"), str(folder / "pictures"))
    lines = capsys.readouterr().out.splitlines()
    assert len(lines) == 9
    assert all(line.split(".png: ")[0][2:] == line.split(".png: ")[1].split()[0] for line in lines)
