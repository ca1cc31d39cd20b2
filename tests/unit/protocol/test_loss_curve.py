"""A loss curve stays small, and still covers the whole job evenly."""

from __future__ import annotations

import struct
from functools import reduce
from itertools import pairwise

from cyxnode.protocol.loss_curve import LOSS_POINTS_MAX, extended, with_claimed


def test_a_long_job_keeps_its_ends_its_shape_and_its_validation_losses():
    points = [(step, 10**6 // step, 7 if step % 1_000 == 0 else None) for step in range(1, 10_001)]
    curve = reduce(extended, points, ())
    assert len(curve) <= LOSS_POINTS_MAX and (curve[0], curve[-1]) == (points[0], points[-1])
    assert max(after[0] - before[0] for before, after in pairwise(curve)) <= 500
    assert sum(point[2] is not None for point in curve) == 10


def test_a_job_that_resumes_from_a_checkpoint_overwrites_what_came_after_it():
    assert extended(((1, 9, None), (5, 5, None), (9, 3, None)), (5, 6, None)) == ((1, 9, None), (5, 6, None))


def test_an_evaluation_between_sampled_losses_finds_the_nearest_without_visiting_all():
    distances = []

    class Step(int):
        def __rsub__(self, other):
            distances.append(other)
            return other - int(self)

    losses = struct.pack("<100f", *range(100))  # They belong to the steps 1, 11, 21 and so on.
    curve = with_claimed((), 0, 991, losses, {Step(step): 7 for step in (0, 14, 26, 39, 995)})
    assert len(distances) <= 10
    evaluated = [(step, loss // 10**6) for step, loss, validation in curve if validation]
    assert evaluated == [(0, 0), (14, 1), (26, 2), (39, 4), (995, 99)]
