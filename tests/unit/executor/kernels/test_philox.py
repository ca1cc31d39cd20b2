"""The Philox kernel, built for the host, against numpy."""

import math

import numpy as np
import pytest
import torch

from cyxnode.executor.kernels.device import Distribution
from cyxnode.executor.kernels.philox import PhiloxStream

KEY = 0xF0E1D2C3B4A59687_8899AABBCCDDEEFF
DRAWS = {
    "uniform": lambda stream, count, kernels: stream.uniform((count,), kernels),
    "normal": lambda stream, count, kernels: stream.normal((1, count), kernels),
    "mask": lambda stream, count, kernels: stream.mask((count, 1), 0.3, kernels),
    "integers": lambda stream, count, kernels: stream.integers(-7, 1000, (count,), kernels),
    "wide integers": lambda stream, count, kernels: stream.integers(-(2**63), 2**63 - 1, (count,), kernels),
    "permutation": lambda stream, count, kernels: stream.permutation(count, kernels),
    "dropout": lambda stream, count, kernels: stream.dropout(torch.linspace(-3, 9, count), 0.1, kernels),
}
COUNTS = (0, 1, 2, 3, 5, 17, 339, 340, 341, 1020, 1021, 2040, 2041, 4079, 4080, 4081, 70_001)  # around a block's share


@pytest.mark.parametrize("name", DRAWS)
@pytest.mark.parametrize("start", range(4))
def test_numbers_and_stream_positions_match(kernels, launches, name, start):
    device = PhiloxStream(KEY)
    host = PhiloxStream(KEY)
    device.permutation(start, None), host.permutation(start, None)
    for count in COUNTS:
        found = DRAWS[name](device, count, kernels)
        expected = DRAWS[name](host, count, None)
        assert found.dtype == expected.dtype and torch.equal(found, expected), count
    assert launches == ["philox"] * (len(COUNTS) - 1)
    assert torch.equal(device.uniform((9,), None), host.uniform((9,), None))


def test_a_long_mask_is_one_stretch_of_the_raw_stream():
    words = np.random.Philox(key=KEY).random_raw(50_000).view("<u2")[:199_999]
    expected = (words >= 16_384).astype(np.float32) * np.float32(4 / 3)
    assert np.array_equal(PhiloxStream(KEY).mask((199_999,), 0.25, None).numpy(), expected)


def test_positions_beyond_32_bits(kernels):
    found = kernels.philox(KEY, 4 * 2**40 + 3, Distribution.INTEGERS, (2000,))
    assert np.array_equal(found.numpy().view(np.uint64), np.random.Philox(key=KEY, counter=2**40).random_raw(2003)[3:])


@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16, torch.float16, torch.float64])
@pytest.mark.parametrize("transposed", [False, True])
def test_dropout_is_the_product_with_a_mask_in_both_directions(kernels, dtype, transposed):
    x, gradient = torch.randn(2, 90, 90, generator=torch.Generator().manual_seed(0)).to(dtype)
    x[0, :30] = torch.tensor([math.inf, math.nan, 1e-40]).repeat(10)
    x = (x.T if transposed else x).requires_grad_()
    found = PhiloxStream(KEY).dropout(x, 0.1, kernels)
    expected = x * PhiloxStream(KEY).mask(x.shape, 0.1, None).to(dtype)
    torch.testing.assert_close(found, expected, rtol=0, atol=0, equal_nan=True, check_stride=True)
    assert torch.equal(*(torch.autograd.grad(y, x, gradient.T)[0] for y in (found, expected)))


def test_dropout_takes_one_launch_each_way_and_saves_no_tensor(kernels, launches):
    x = torch.ones(5000, requires_grad=True)
    saved = []
    with torch.autograd.graph.saved_tensors_hooks(saved.append, lambda _: None):
        y = PhiloxStream(KEY).dropout(x, 0.5, kernels)
    y.backward(torch.ones(5000))
    assert torch.equal(x.grad, y) and launches == ["philox", "philox"] and not saved


def test_an_empty_range_of_integers_is_refused_on_both_paths(kernels):
    for path in (kernels, None):
        with pytest.raises(ValueError, match="from 3 to 3"):
            PhiloxStream(KEY).integers(3, 3, (2,), path)
