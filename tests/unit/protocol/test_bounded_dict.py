"""BoundedDict keeps its limit through every way of writing, and evicts as a FIFO cache does."""

from __future__ import annotations

import pickle
from copy import copy, deepcopy
from random import Random

import pytest
from cachetools import FIFOCache

from cyxnode.protocol.bounded_dict import BoundedDict


def test_it_has_the_entries_and_the_order_of_a_fifo_cache() -> None:
    rng = Random(0)
    ours = BoundedDict[int, int](4)
    reference = FIFOCache[int, int](4)
    operations = {
        "write": lambda mapping, key, value: mapping.__setitem__(key, value),
        "update": lambda mapping, key, value: mapping.update({key: value, key + 1: value}),
        "setdefault": lambda mapping, key, value: mapping.setdefault(key, value),
        "pop": lambda mapping, key, value: mapping.pop(key, None),
        "delete": lambda mapping, key, value: key in mapping and mapping.__delitem__(key),
        "popitem": lambda mapping, key, value: len(mapping) and mapping.popitem(),
        "clear": lambda mapping, key, value: key == 0 and mapping.clear(),
    }
    for value in range(2_000):
        name = rng.choice(list(operations))
        key = rng.randrange(8)
        assert operations[name](ours, key, value) == operations[name](reference, key, value), name
        assert list(ours.items()) == list(reference.items()), name


@pytest.mark.parametrize("clone", [copy, deepcopy, lambda mapping: pickle.loads(pickle.dumps(mapping))])
def test_a_merge_keeps_the_limit_also_in_a_copy(clone) -> None:
    original = BoundedDict[str, int](2)
    original |= {"a": 1, "b": 2}
    duplicate = clone(original)
    duplicate |= {"c": 3}
    assert (original, duplicate) == ({"a": 1, "b": 2}, {"b": 2, "c": 3})
    original |= {"d": 4}
    assert original == {"b": 2, "d": 4}
