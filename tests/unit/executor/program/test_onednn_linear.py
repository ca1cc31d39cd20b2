"""With `avx512-onednn`, frozen linear layers give PyTorch's results, and workers and jurors of both kinds agree."""

import weakref
from functools import partial

import pytest
import torch
from torch import nn
from torch.autograd.graph import saved_tensors_hooks
from torch.utils._python_dispatch import TorchDispatchMode

from cyxnode.executor.device.description import describe
from cyxnode.executor.device.determinism import ONEDNN_VARIABLE
from cyxnode.executor.device.other_kernels import other_kernels
from cyxnode.executor.judging.juror import Verdict, judge_claim
from cyxnode.executor.judging.perturbation import Noise, PerturbedOperands
from cyxnode.executor.program import onednn_linear
from cyxnode.executor.program.onednn_linear import frozen_linear
from cyxnode.executor.program.stored_weights import StoredWeight, pack, unpack
from cyxnode.executor.steps.computation import Computation
from support.training.judged_orders import claim_of, drive, shown_by, train
from support.training.training_orders import CPU, examples, small_order

pytestmark = pytest.mark.skipif(not torch.backends.mkldnn.is_available(), reason="PyTorch has no oneDNN here")
ROWS = 32
WIDTH = 384


class OnednnCalls(TorchDispatchMode):
    count = 0

    def __torch_dispatch__(self, func, types, args=(), kwargs=None):
        self.count += func.namespace == "mkldnn"
        return func(*args, **(kwargs or {}))


def frozen_middle():
    """Two large frozen layers, one of which has its output overwritten, between a small frozen one and trained ones."""
    middle = nn.Sequential(nn.Linear(WIDTH, WIDTH), nn.SiLU(inplace=True), nn.Linear(WIDTH, WIDTH, bias=False))
    small = nn.Linear(WIDTH, 8)
    frozen = nn.Sequential(middle, nn.Linear(WIDTH, WIDTH), small)
    middle.requires_grad_(False)
    small.requires_grad_(False)
    return nn.Sequential(nn.Flatten(), nn.Linear(16, WIDTH), frozen, nn.Linear(8, 3))


@pytest.fixture(scope="module")
def checked():
    return small_order(make=frozen_middle, train=examples(2 * ROWS, 1), batch=ROWS)


@pytest.fixture
def computation(checked, monkeypatch):
    def build(uses_onednn):
        monkeypatch.setenv(ONEDNN_VARIABLE, "1" if uses_onednn else "")
        return Computation(checked, CPU)

    return build


def count_onednn_calls(compute):
    with OnednnCalls() as calls:
        compute.gradient(compute.first, 0)
    return calls.count


@pytest.mark.parametrize(
    "make_input",
    [
        partial(torch.randn, 5, 24),
        partial(torch.randn, 2, 3, 5, 24),
        partial(torch.randn, 24),
        lambda: torch.randn(24, 5, 2).permute(2, 1, 0),
        lambda: torch.randn(1, 24).expand(5, 24),
    ],
    ids=["matrix", "four dimensions", "vector", "permuted", "broadcast"],
)
@pytest.mark.parametrize("has_bias", [False, True])
@pytest.mark.parametrize("is_transposed", [False, True])
def test_output_and_gradient_are_those_of_pytorch(make_input, has_bias, is_transposed):
    x = make_input().requires_grad_()
    weight = torch.randn(24, 7).T if is_transposed else torch.randn(7, 24)
    bias = torch.randn(7) if has_bias else None
    results = []
    for function in (frozen_linear, nn.functional.linear):
        output = function(x, weight, bias).tanh_()
        results.append((output, torch.autograd.grad(output.sum(), x)))
    torch.testing.assert_close(*results)


@pytest.mark.parametrize("shapes", [((5, 9), (7, 24), (7,)), ((5, 24), (7, 24), (6,)), ((5, 24), (2, 7, 24), (7,))])
def test_operands_that_do_not_fit_raise_an_error(shapes):
    with pytest.raises(RuntimeError):
        frozen_linear(*map(torch.randn, shapes))


@pytest.mark.slow
def test_only_large_frozen_layers_of_a_job_with_few_shapes_use_onednn(computation, monkeypatch):
    assert count_onednn_calls(computation(True)) == 4
    assert count_onednn_calls(computation(False)) == 0
    with other_kernels(CPU):
        assert count_onednn_calls(computation(True)) == 0
    monkeypatch.setattr(onednn_linear, "SHAPES_MAX", 1)
    assert count_onednn_calls(computation(True)) == 0


@pytest.mark.slow
@pytest.mark.parametrize("worker_uses_onednn", [False, True])
def test_a_juror_with_the_other_library_approves(computation, worker_uses_onednn):
    worker = computation(worker_uses_onednn)
    trainer, outcome = train(worker)
    juror = judge_claim(computation(not worker_uses_onednn), claim_of(worker, outcome), (1, 3, 6), seed=1)
    assert drive(juror, shown_by(trainer)).verdict is Verdict.RIGHT


def test_a_jurors_noise_reaches_the_product():
    x = torch.randn(5, 24)
    weight = torch.randn(7, 24)
    with PerturbedOperands(Noise(1, 1e-3)):
        perturbed = frozen_linear(x, weight)
    assert 1e-4 < (perturbed - x @ weight.T).norm() / perturbed.norm() < 1e-2


def test_only_a_process_with_onednn_has_a_new_fingerprint(monkeypatch):
    monkeypatch.setenv(ONEDNN_VARIABLE, "")
    earlier = describe(CPU)
    monkeypatch.setenv(ONEDNN_VARIABLE, "1")
    assert earlier["flags"] == "deterministic,float32=highest"
    assert describe(CPU) == earlier | {"flags": "deterministic,float32=highest,linear=onednn"}


def test_autograd_keeps_no_converted_copy_of_the_weight():
    stored = StoredWeight(torch.randn(7, 24).bfloat16(), torch.float32)
    x = torch.randn(5, 24, requires_grad=True)
    weight = stored.materialize()
    copy = weakref.ref(weight.untyped_storage())
    with saved_tensors_hooks(pack, unpack):
        output = frozen_linear(x, weight)
    del weight
    assert copy() is None
    torch.testing.assert_close(torch.autograd.grad(output.sum(), x)[0], torch.ones(5, 7) @ stored.materialize())
