"""Measures the tensors that some code holds at once, on any device."""

import weakref

import torch
from torch.utils._python_dispatch import TorchDispatchMode
from torch.utils._pytree import tree_leaves


class TensorMeter(TorchDispatchMode):
    """`peak` is the most bytes of new tensors that were alive at once. Scratch memory within kernels is not seen."""

    def __init__(self):
        super().__init__()
        self._alive = set()
        self._total = 0
        self.peak = 0

    @classmethod
    def _should_skip_dynamo(cls):
        return False

    def __torch_dispatch__(self, func, types, args=(), kwargs=None):
        result = func(*args, **(kwargs or {}))
        input_storages = {
            id(one.untyped_storage()) for one in tree_leaves((args, kwargs)) if isinstance(one, torch.Tensor)
        }
        for storage in (one.untyped_storage() for one in tree_leaves(result) if isinstance(one, torch.Tensor)):
            if id(storage) not in self._alive and id(storage) not in input_storages:
                self._alive.add(id(storage))
                self._total += storage.nbytes()
                weakref.finalize(storage, self._free, id(storage), storage.nbytes())
        self.peak = max(self.peak, self._total)
        return result

    def _free(self, key, size):
        self._alive.discard(key)
        self._total -= size
