"""A second torch device, `standin`, on which GPU code is tested on a machine without a GPU.

It is a PrivateUse1 device whose numbers lie in hidden CPU tensors. `install()` cannot be undone, so tests use
`standin_process.on_standin`. As on CUDA:

- its tensors do not mix with the CPU's, except for scalars and indices, and `.numpy()` fails;
- in deterministic mode it refuses the operations that have no deterministic CUDA kernel;
- `torch.standin` has `Event`, `Stream`, `stream`, `current_stream` and `synchronize`, as `torch.cuda` has;
- the device lags behind the host as far as CUDA's launch queue allows: an asynchronous copy to the host leaves garbage
  in its destination until the device has reached it;
- a copy on another stream than the compute stream happens as late as it may, so a missing wait gives wrong numbers.

`COUNTS` has `launches`, `syncs`, `bytes_to_device` and `bytes_to_host`. A launch is one ATen call that is no view or
allocation, copies included; a `_foreach` call that CUDA would run tensor by tensor counts for each tensor. A sync is a
point at which the host waits for the device: a blocking copy, a copy to or from pageable memory, an operation whose
result the host needs, or `synchronize`. The device says nothing about drivers, VRAM or speed.
"""

from __future__ import annotations

import threading
import time
import weakref
from collections import Counter, deque
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial

import torch
from torch.utils import _foreach_utils, backend_registration
from torch.utils._python_dispatch import return_and_correct_aliasing
from torch.utils._pytree import tree_leaves, tree_map_only

from cyxnode.executor.kernels.host import HostLauncher
from cyxnode.executor.kernels.registry import register_launcher
from standin_cells import CELLS

aten, CPU = torch.ops.aten, torch.device("cpu")


@dataclass
class Settings:
    """What a test may change."""

    rounding: float = 0.0  # relative noise on matrix products and convolutions, the same at each call
    cold_start_s: float = 0.0  # the next matrix product or convolution sleeps this long
    failure: str = ""  # a launch raises RuntimeError with this text, once
    failure_after: int = 0  # launches that succeed before that one
    queue_depth: float = 1_024  # launches that the host may be ahead of the device
    launch_ms: float = 0.01  # virtual duration of a launch, for `Event.elapsed_time`


SETTINGS = Settings()
COUNTS: Counter[str] = Counter()
LAUNCHES: Counter[str] = Counter()
"""The launches by operation."""
SYNCS: Counter[str] = Counter()
"""The syncs by cause."""

NO_DETERMINISTIC_KERNEL = {
    "_adaptive_avg_pool2d_backward", "_adaptive_avg_pool3d_backward", "adaptive_max_pool2d_backward",
    "adaptive_max_pool3d_backward", "avg_pool3d_backward", "fractional_max_pool2d_backward",
    "fractional_max_pool3d_backward", "max_unpool2d", "max_unpool3d", "grid_sampler_2d_backward",
    "grid_sampler_3d_backward", "reflection_pad1d_backward", "reflection_pad3d_backward", "replication_pad1d_backward",
    "replication_pad2d_backward", "replication_pad3d_backward", "upsample_linear1d_backward",
    "upsample_bilinear2d_backward", "upsample_bicubic2d_backward", "upsample_trilinear3d_backward",
    "_upsample_bilinear2d_aa_backward", "_upsample_bicubic2d_aa_backward", "_ctc_loss_backward", "index_reduce", "put",
    "put_", "histc", "max_pool3d_with_indices_backward",
}  # fmt: skip
"""From the documentation of `torch.use_deterministic_algorithms` and the messages in libtorch_cuda, torch 2.13."""
_NONDETERMINISTIC_IF = {
    "nll_loss2d_forward": lambda args: args[3] != 0,  # without a reduction it needs no atomic addition
    "median": lambda args: len(args) > 1,  # with indices
    "nanmedian": lambda args: len(args) > 1,
    "scatter_reduce": lambda args: args[4] == "prod",
    "scatter_reduce_": lambda args: args[4] == "prod",
    "_embedding_bag_backward": lambda args: args[8] == 2,  # mode="max"
    "_embedding_bag_dense_backward": lambda args: args[7] == 2,
    "bincount": lambda args: len(args) > 1 and args[1] is not None,
}
_PRODUCTS = {"mm", "addmm", "bmm", "baddbmm", "convolution", "convolution_backward"}
_READ_BY_HOST = {"_local_scalar_dense", "nonzero", "equal", "masked_select", "_unique2", "unique_dim", "bincount"}
_INDEXING = {"index", "index_put", "index_put_", "_index_put_impl_"}
_FACTORIES = (
    "empty.memory_format", "empty_strided", "arange", "arange.start", "arange.start_step", "linspace", "eye", "eye.m",
    "tril_indices", "triu_indices", "fft_fftfreq", "zeros", "ones", "full", "scalar_tensor", "hann_window",
    "hamming_window",
)  # fmt: skip


class StandinTensor(torch.Tensor):
    """A tensor of the device. `held` is the CPU tensor with its numbers."""

    __torch_function__ = torch._C._disabled_torch_function_impl

    def __new__(cls, held):
        self = cls._make_wrapper_subclass(
            cls, held.shape, held.stride(), held.storage_offset(), dtype=held.dtype, device="standin:0"
        )
        self.held = held
        return self

    def __repr__(self):
        return f"StandinTensor({self.held})"

    def tolist(self):
        return self.cpu().tolist()

    def record_stream(self, stream):
        """Memory is never reused here while an operation needs it."""

    @classmethod
    def __torch_dispatch__(cls, func, types, args=(), kwargs=None):
        return _run(func, args, kwargs or {})


class _Queue:
    """How far the host has launched, and how far the device has got."""

    def __init__(self):
        self.launched = self.done = 0
        self.downloads = deque()  # [position, destination, numbers]
        self.stream = None  # the current one, unless that is the compute stream
        self.pinned = weakref.WeakSet()  # storages
        self.deferred_error = ""
        self.lock = threading.RLock()

    def launch(self, name, count=1):
        with self.lock:
            COUNTS["launches"] += count
            LAUNCHES[name] += count
            self.launched += count
            self.reach(self.launched - SETTINGS.queue_depth)
        if SETTINGS.failure:
            SETTINGS.failure_after -= count
            if SETTINGS.failure_after < 0:
                message, SETTINGS.failure, SETTINGS.failure_after = SETTINGS.failure, "", 0
                _fail(message)

    def sync(self, cause, position=None):
        with self.lock:
            COUNTS["syncs"] += 1
            SYNCS[cause] += 1
            self.reach(self.launched if position is None else position)

    def reach(self, position):
        self.done = max(self.done, position)
        while self.downloads and self.downloads[0][0] <= self.done:
            _, destination, numbers = self.downloads.popleft()
            destination.copy_(numbers)


_QUEUE = _Queue()


def _fail(message):
    """An exception inside the autograd engine aborts the process on a Python device, so it waits for the pass's end."""
    if torch._C._current_graph_task_id() < 0:
        raise RuntimeError(message)
    _QUEUE.deferred_error = _QUEUE.deferred_error or message


def _run(func, args, kwargs):
    name = func.overloadpacket.__name__
    tensors = [one for one in tree_leaves((args, kwargs)) if isinstance(one, torch.Tensor)]
    on_host = [one for one in tensors if not isinstance(one, StandinTensor)]
    if name == "copy_" and on_host:
        return _transfer(*args, **kwargs)
    plain, named = tree_map_only(StandinTensor, lambda one: one.held, (args, kwargs))
    if name == "_to_copy" and kwargs.get("device") == CPU:
        return _transfer(torch.empty_like(plain[0], dtype=kwargs.get("dtype")), args[0])
    _check(name, args, on_host)
    if not (func.is_view or "empty" in name or name == "_unsafe_view" or kwargs.get("device") == CPU):
        _QUEUE.launch(name, _foreach_launches(plain) if name.startswith("_foreach") else 1)
    if name in _READ_BY_HOST or func is aten.repeat_interleave.Tensor or _index_needs_host(name, args):
        _QUEUE.sync(name)
        COUNTS["bytes_to_host"] += 8
    found = func(*plain, **named | ({"device": CPU} if named.get("device") else {}))
    if name in _PRODUCTS:
        _perturb(found)
    if kwargs.get("device") == CPU:
        return found
    if func._schema.is_mutable and not func._schema.returns:
        return None
    found = tree_map_only(torch.Tensor, StandinTensor, found)
    return return_and_correct_aliasing(func, args, kwargs, found) if tensors else found


def _check(name, args, on_host):
    if any(one.dim() for one in on_host) and not (name in _INDEXING and isinstance(args[0], StandinTensor)):
        _fail(f"Expected all tensors to be on the same device, but found standin:0 and cpu in {name}")
    refused = name in NO_DETERMINISTIC_KERNEL or (name in _NONDETERMINISTIC_IF and _NONDETERMINISTIC_IF[name](args))
    if refused and torch.are_deterministic_algorithms_enabled():
        _fail(f"{name}_cuda does not have a deterministic implementation")


def _index_needs_host(name, args):
    """A mask is turned into indices by `nonzero`, and indices on the host are copied from pageable memory."""
    indices = [one for one in args[1] if one is not None] if name in _INDEXING else ()
    return any(one.dtype == torch.bool or not isinstance(one, StandinTensor) for one in indices)


def _foreach_launches(args):
    """CUDA's fast path needs dense tensors of one type per list, with equal strides from list to list."""
    lists = [one for one in args if isinstance(one, list | tuple) and one and isinstance(one[0], torch.Tensor)]
    one_type = all(len({tensor.dtype for tensor in tensors}) == 1 for tensors in lists)
    strides = [[_strides(tensor) for tensor in tensors] for tensors in lists]
    dense = all(0 not in one for one in strides[0])
    return 1 if one_type and dense and all(one == strides[0] for one in strides) else len(lists[0])


def _strides(tensor):
    return [stride for size, stride in zip(tensor.shape, tensor.stride(), strict=True) if size > 1]


def _transfer(destination, source, non_blocking=False):
    """A copy between host and device. It is asynchronous only if that is asked for and the host's memory is pinned."""
    up = isinstance(destination, StandinTensor)
    host, direction = (source, "to_device") if up else (destination, "to_host")
    _QUEUE.launch(f"copy_{direction}")
    COUNTS[f"bytes_{direction}"] += source.nbytes
    asynchronous = non_blocking and is_pinned(host)
    if not asynchronous:
        _QUEUE.sync(f"copy_{direction}")
    if up and asynchronous and _QUEUE.stream is not None:
        _QUEUE.stream.uploads.append((_spoil(destination.held), source))
    elif up:
        destination.held.copy_(source)
    elif asynchronous and SETTINGS.queue_depth:
        with _QUEUE.lock:
            numbers = source.held.clone() if _QUEUE.stream is None else source.held
            _QUEUE.downloads.append([_QUEUE.launched, _spoil(destination.detach()), numbers])
    else:
        destination.copy_(source.held)
    return destination


def _spoil(tensor):
    return tensor.fill_(float("nan") if tensor.is_floating_point() else 0x5A)


def _perturb(found):
    if SETTINGS.cold_start_s:
        seconds, SETTINGS.cold_start_s = SETTINGS.cold_start_s, 0.0
        time.sleep(seconds)
    for one in tree_leaves(found) if SETTINGS.rounding else ():
        if one is not None and one.is_floating_point():
            noise = torch.randn(one.shape, generator=torch.Generator().manual_seed(0))
            one += one.square().mean().sqrt() * SETTINGS.rounding * noise * (one != 0)  # exact zeros stay exact


def is_pinned(tensor):
    """Whether a host tensor lies in memory from `torch.standin.empty_pinned`."""
    return tensor.untyped_storage() in _QUEUE.pinned


class Event:
    """A position in the queue."""

    def __init__(self, enable_timing=False, blocking=False):
        self._position, self._timed = 0, enable_timing

    def record(self, stream=None):
        self._position = _QUEUE.launched

    def query(self):
        with _QUEUE.lock:
            return self._position <= _QUEUE.done

    def synchronize(self):
        _QUEUE.sync("event", self._position)

    def elapsed_time(self, end):
        if not (self._timed and end._timed and self.query() and end.query()):
            raise RuntimeError("Both events must be created with enable_timing=True and be completed")
        return (end._position - self._position) * SETTINGS.launch_ms


class Stream:
    """Streams that wait for one another never block the host."""

    def __init__(self, device=None):
        self.uploads = []  # destination, source

    def wait_stream(self, stream):
        while stream.uploads:
            destination, source = stream.uploads.pop()
            destination.copy_(source)

    def wait_event(self, event):
        with _QUEUE.lock:
            for download in _QUEUE.downloads:
                if download[0] <= event._position:
                    download[2] = download[2].clone()

    def synchronize(self):
        _QUEUE.sync("synchronize")


class _DeviceModule(backend_registration._DummyBackendModule):
    """`torch.standin`: the part of `torch.cuda` that the project uses, and three hooks that CUDA does not need."""

    Event, Stream = Event, Stream

    def current_stream(self, device=None):
        return Stream()

    @contextmanager
    def stream(self, stream):
        outer, _QUEUE.stream = _QUEUE.stream, stream
        try:
            yield
        finally:
            _QUEUE.stream = outer

    def synchronize(self, device=None):
        _QUEUE.sync("synchronize")

    def get_amp_supported_dtype(self):
        return [torch.bfloat16, torch.float16]

    def empty_pinned(self, shape, dtype):
        """Hook for `torch.empty(..., pin_memory=True)`, which a device written in Python cannot serve."""
        tensor = torch.empty(shape, dtype=dtype)
        _QUEUE.pinned.add(tensor.untyped_storage())
        return tensor

    def host_pointer(self, tensor):
        """Hook for `data_ptr()`: the address at which the host build of a custom kernel finds a device tensor."""
        return tensor.held.data_ptr()

    def count_launch(self, name):
        """Hook that is called for each launch of a custom kernel."""
        _QUEUE.launch(name)


class _Generator(torch.Generator):
    """Python cannot give a device a generator; random numbers are drawn on the CPU in any case."""

    def __new__(cls, device=None):
        return super().__new__(cls)


def _attention(query, key, value, attn_mask=None, dropout_p=0.0, is_causal=False, *, scale=None, enable_gqa=False):
    """Fused wherever the CPU fuses it. Without this, torch takes attention apart on a device that it does not know."""
    operands = tree_map_only(StandinTensor, _host_twin, (query, key, value, attn_mask))
    choice = torch._fused_sdp_choice(*operands, dropout_p, is_causal, scale=scale, enable_gqa=enable_gqa)
    if attn_mask is not None and attn_mask.dtype == torch.bool:
        attn_mask = torch.where(attn_mask, query.new_zeros(()), float("-inf"))
    if choice == torch.nn.attention.SDPBackend.FLASH_ATTENTION.value:
        fused = aten._scaled_dot_product_flash_attention_for_cpu
        return fused(query, key, value, dropout_p, is_causal, attn_mask=attn_mask, scale=scale)[0]
    unfused = aten._scaled_dot_product_attention_math
    return unfused(query, key, value, attn_mask, dropout_p, is_causal, scale=scale, enable_gqa=enable_gqa)[0]


def _host_twin(tensor):
    return tensor.held.detach().requires_grad_(tensor.requires_grad)


_AUTOCAST = {
    torch.bfloat16: ("linear", "matmul", "mm", "bmm", "addmm", "baddbmm", "conv2d", "scaled_dot_product_attention"),
    torch.float32: ("layer_norm", "softmax.int", "log_softmax.int", "nll_loss", "pow.Tensor_Scalar", "rsqrt", "exp"),
}
"""As much of CUDA's autocast policy as the plain loops of the benchmarks meet."""


def _autocast(func, dtype, *args, **kwargs):
    def cast(tensor):
        return tensor.to(dtype) if tensor.dtype in _AUTOCAST else tensor

    with torch.autocast("standin", enabled=False):
        args, kwargs = tree_map_only(StandinTensor, cast, (args, kwargs))
        return func(*args, **kwargs)


def _overload(name):
    packet, _, overload = name.partition(".")
    return getattr(getattr(aten, packet), overload or "default")


def _raising_deferred_errors(run_backward):
    def run(*args, **kwargs):
        found = run_backward(*args, **kwargs)
        message, _QUEUE.deferred_error = _QUEUE.deferred_error, ""
        if message:
            raise RuntimeError(message)
        return found

    return run


_LIBRARIES = []  # a registration ends when its library is collected


def install() -> torch.device:
    """Register the device, before the process's first backward pass. A second call only returns it."""
    if not _LIBRARIES:
        backend_registration._setup_privateuseone_for_python_backend("standin", _DeviceModule())
        torch.autograd.set_multithreading_enabled(False)  # a Python device has no streams for autograd's threads
        torch.autograd._engine_run_backward = _raising_deferred_errors(torch.autograd._engine_run_backward)
        torch.Generator = _Generator
        _foreach_utils._foreach_supported_types.append(StandinTensor)
        library = torch.library.Library("aten", "IMPL")
        for name in _FACTORIES:
            func = _overload(name)
            library.impl(name, lambda *args, func=func, **named: _run(func, args, named), "PrivateUse1")
        # torch.tensor(..., device=...) copies with Python dispatch switched off
        library.impl("_copy_from", lambda source, to, _=False: _transfer(to, source), "PrivateUse1")
        library.impl("scaled_dot_product_attention", _attention, "AutogradPrivateUse1")
        for name, cell in CELLS.items():
            library.impl(name, cell, "AutogradPrivateUse1")
        library.impl(
            "_efficientzerotensor", lambda *args, **named: _run(aten.zeros.default, args, named), "PrivateUse1"
        )
        for dtype, names in _AUTOCAST.items():
            for name in names:
                library.impl(name, partial(_autocast, _overload(name), dtype), "AutocastPrivateUse1")
        others = torch.library.Library("_", "IMPL")
        others.fallback(torch.library.fallthrough_kernel, "AutocastPrivateUse1")
        _LIBRARIES.extend((library, others))
        register_launcher("standin", lambda _: HostLauncher(torch.standin.host_pointer, torch.standin.count_launch))
    return torch.device("standin", 0)


def reset_counts() -> None:
    """Count from zero."""
    for counter in (COUNTS, LAUNCHES, SYNCS):
        counter.clear()


def reset() -> None:
    """Default settings, an idle device, and no counts."""
    SETTINGS.__init__()
    _QUEUE.reach(_QUEUE.launched)
    reset_counts()
