"""How a script's GPUs are named in its variables."""

from types import SimpleNamespace

import pytest

from cyxnode.extensions.scripts.sandbox import variables


@pytest.mark.parametrize(
    ("machine", "job", "expected"),
    [
        ({"GPU-a": 0}, "GPU-a", "0"),
        ({"GPU-a": 0, "GPU-b": 1}, "GPU-b", "0"),
        ({"GPU-a": None, "GPU-b": None}, "GPU-b GPU-a", "0,1"),
        ({"GPU-a": None, "GPU-b": None}, "GPU-b", "GPU-b"),
        ({"GPU-a": 0, "GPU-b": 1}, "1", "1"),
    ],
)
def test_gpus_are_named_by_index_only_if_the_job_sees_no_others(monkeypatch, machine, job, expected) -> None:
    monkeypatch.setattr(variables, "gpu_minors", lambda: machine)
    slots = [SimpleNamespace(kind="cuda", gpu_id=gpu) for gpu in job.split()]
    launch = SimpleNamespace(slots=slots, order=SimpleNamespace(variables=()), restarts=0)
    assert variables.script_variables(launch, [0])["CUDA_VISIBLE_DEVICES"] == expected
