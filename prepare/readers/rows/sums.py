"""Finds the rows whose numbers are the sums of other rows.

A row is compared with the rows above it, back to the first row or to an earlier total. The same is done upwards from
the last row, and last with all other rows. Small numbers add up by chance, so each match is weighed. Its evidence is
about the count of digits that agree, and grows with the count of addends:

    3 = 1 + 2                      0
    100 = 10 + 20 + 30 + 40        1.7
    3580.23 = 1234.56 + 2345.67    5.9
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace

import numpy as np
from numpy.typing import NDArray

Numbers = NDArray[np.float64]
Reader = Callable[[int, int], Numbers]
"""Returns the rows from one index to another. A row is its mark, and then its numbers, with 0 for a gap."""
UNMARKED, MARKED, BARE = 0, 1, 2  # Marked by an empty label or one such as "North Total", or just by "Total".
FIRM_EVIDENCE = (5.0, 3.5, 3.5)  # By mark: the evidence that chance does not explain.
WEAK_EVIDENCE = 1.5  # Enough for "Total" if no example has such a label.
_TOLERANCES = np.array([1e-4, 1e-4, 5e-3])  # By mark. Displayed numbers are rounded.
_EXACT = 1e-9
_GROUPS_MAX = 64  # The earlier totals from which a subtotal may count.
_WINDOW_ROWS_MIN = 16
_WINDOW_NUMBERS = 1 << 15


@dataclass(frozen=True, slots=True)
class Match:
    index: int
    mark: int
    evidence: float


def searches_for_sums(
    read: Reader, count: int, ceilings: Numbers, unmarked_evidence: float
) -> Iterator[Iterator[Match]]:
    """Yield the matches of each search in turn. No row matches a sum that has passed the `ceilings` of the columns."""
    ceilings = ceilings * (1 + _TOLERANCES.max())

    def read_upwards(start: int, stop: int) -> Numbers:
        return read(count - stop, count - start)[::-1]

    yield _sums_of_rows_above(read, count, ceilings, unmarked_evidence)
    upwards = _sums_of_rows_above(read_upwards, count, ceilings, unmarked_evidence)
    yield (replace(match, index=count - 1 - match.index) for match in upwards)
    yield _sums_of_all_others(read, count, ceilings, unmarked_evidence)


def _sums_of_rows_above(read: Reader, count: int, ceilings: Numbers, unmarked_evidence: float) -> Iterator[Match]:
    """Yield the rows that sum up those above them. A match does not count towards later sums."""
    starts = [np.zeros((4, len(ceilings)))]  # The moments of the rows before each group.
    before = starts[0]
    previous = before[0]
    position, size = 0, _WINDOW_ROWS_MIN
    while position < count and (before[0] - starts[-1][0] <= ceilings).any():
        window = read(position, min(count, position + size))
        marks, numbers = window[:, 0].astype(int), window[:, 1:]
        group_sums = (np.cumsum(numbers, axis=0) - numbers + before[0])[:, None] - np.array(starts)[:, 0]
        are_near = _are_near(numbers[:, None], group_sums, _TOLERANCES[marks][:, None, None])
        end, match = len(window), None
        if are_near.any():
            moments = np.cumsum(_moments(numbers), axis=0) - _moments(numbers) + before
            for index, group in np.argwhere(are_near.any(axis=2)).tolist():
                if index >= end:
                    break
                neighbour = numbers[index - 1] if index else previous
                evidence = _evidence(numbers[index], moments[index] - starts[group], marks[index], neighbour)
                is_enough = evidence >= (0 if marks[index] else unmarked_evidence)
                if is_enough and (match is None or evidence >= match.evidence):
                    end, match, matched_group = index + 1, Match(position + index, marks[index], evidence), group
        before = before + _moment_sums(numbers[: end - bool(match)])
        previous = numbers[end - 1]
        position += end
        size = min(2 * size, max(_WINDOW_ROWS_MIN, _WINDOW_NUMBERS // (len(starts) * numbers.shape[1])))
        if match:
            yield match
            starts = [starts[0], *starts[1 : matched_group + 1][-_GROUPS_MAX:], before]
            size = _WINDOW_ROWS_MIN


def _sums_of_all_others(read: Reader, count: int, ceilings: Numbers, unmarked_evidence: float) -> Iterator[Match]:
    """Yield the rows that sum up all others."""
    spans = [(start, min(count, start + _WINDOW_NUMBERS)) for start in range(0, count, _WINDOW_NUMBERS)]
    total = np.zeros((4, len(ceilings)))
    for span in spans:
        total += _moment_sums(read(*span)[:, 1:])
        if (total[0] > 2 * ceilings).all():
            return
    for start, stop in spans:
        window = read(start, stop)
        marks, numbers = window[:, 0].astype(int), window[:, 1:]
        for index in np.flatnonzero(_are_near(numbers, total[0] - numbers, _TOLERANCES[marks][:, None]).any(axis=1)):
            position = start + int(index)
            neighbour = np.max(
                [read(at, at + 1)[0, 1:] for at in (position - 1, position + 1) if 0 <= at < count], axis=0
            )
            evidence = _evidence(numbers[index], total - _moments(numbers)[index], marks[index], neighbour)
            if evidence >= (WEAK_EVIDENCE if marks[index] else unmarked_evidence):
                yield Match(position, marks[index], evidence)


def _moments(numbers: Numbers) -> Numbers:
    """Return for each row what is added up: its numbers, their sizes, their squares, and whether they are not 0."""
    return np.stack([numbers, np.abs(numbers), numbers * numbers, numbers != 0], axis=1)


def _moment_sums(numbers: Numbers) -> Numbers:
    return np.array([part.sum(axis=0) for part in (numbers, np.abs(numbers), numbers * numbers, numbers != 0)])


def _are_near(numbers: Numbers, sums: Numbers, tolerance: Numbers) -> NDArray[np.bool_]:
    return np.less(np.abs(numbers - sums), tolerance * np.abs(numbers))


def _evidence(numbers: Numbers, moments: Numbers, mark: int, neighbour: Numbers) -> float:
    """Return how well a row's numbers show that it is the sum of some rows, or -1 if they do not.

    It is 0 for a row that repeats the only row of its group.
    """
    filled_count = np.count_nonzero(numbers)
    places = np.flatnonzero(_are_near(numbers, moments[0], _TOLERANCES[mark]))
    evidences = list[float]()
    for place in places:
        number = abs(numbers[place])
        total, size, squares, addend_count = moments[:, place]
        is_exact = math.isclose(abs(total), number, rel_tol=_EXACT)
        # In 1, 1, 2, 4, 8, each number is the sum of those before it. 10, 20, 30, 60 may well end with its total.
        is_doubled = math.isclose(2 * neighbour[place], numbers[place], rel_tol=_TOLERANCES[mark])
        if addend_count < (2 if mark and (number > 9 or number % 1) else 3) or (
            is_doubled and addend_count > (4 if mark == BARE else 2)
        ):
            continue
        digits = f"{number:.11e}".partition("e")[0].replace(".", "").rstrip("0")
        digit_count = len(digits if is_exact else digits[:2])
        weighty_count = min(addend_count, size * size / squares) if squares > 0 else 1
        # If one addend outweighs the others, the first digits merely repeat it.
        evidence = digit_count + (
            math.log2(weighty_count / 2) if weighty_count > 2 else math.log10(max(weighty_count - 1, 1e-15))
        )
        # Numbers of both signs keep their sum small, so that some row is bound to meet it.
        chance = 1.5 * math.log2(max(1, size / number))
        evidences.append(max(evidence - chance, min(digit_count + (addend_count > 2), WEAK_EVIDENCE), 0))
    if not evidences:
        return 0 if len(places) == filled_count else -1
    evidence = sum(evidences)
    # Years and rates have no sums, so strong evidence makes up for the columns that do not match.
    is_enough = 2 * len(evidences) >= filled_count or evidence >= FIRM_EVIDENCE[mark] * (1 if mark == BARE else 2)
    return evidence if is_enough else -1
