"""A column's statistics do not depend on how it is split into pieces."""

from __future__ import annotations

from itertools import chain

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from cyxnode.prepare.datasets.statistics import RunningMoments

NUMBERS = st.lists(st.floats(-1e6, 1e6, width=32), max_size=20)


@given(st.lists(NUMBERS, min_size=1, max_size=5))
def test_statistics_over_pieces_equal_those_of_the_whole(pieces: list[list[float]]) -> None:
    tally = RunningMoments()
    for piece in pieces:
        tally.add(np.array([*piece, np.nan], np.float32))
    found = tally.statistics()
    numbers = np.array(list(chain(*pieces)), np.float64)
    assert found.missing == len(pieces)
    if len(numbers):
        assert (found.least, found.most) == (numbers.min(), numbers.max())
        assert found.mean == pytest.approx(numbers.mean(), abs=1e-6)
        assert found.deviation == pytest.approx(numbers.std(), rel=1e-6, abs=1e-6)
    else:
        assert found.mean is None
