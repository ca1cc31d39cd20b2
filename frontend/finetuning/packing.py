"""Which conversations share a row or a batch, and how long each is. Arithmetic on their lengths only: no torch.

Each length of a batch is a graph of its own that has to be traced, so there are only a few.
"""

from __future__ import annotations

import heapq
import math
from bisect import bisect_right
from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

from ...executor.limits import BATCH_COST_SPREAD_MAX

Lengths = NDArray[np.int64]
Row = list[int]  # the numbers of its conversations
MULTIPLE = 8  # of every width, as tensor cores want it
_WIDTHS_MAX = 6
_PADDING_WANTED = 0.03  # of the tokens; a further width is added only above that
_CANDIDATES_MAX = 256  # widths among which the best are searched
_SPREAD_WANTED = 0.85 * BATCH_COST_SPREAD_MAX  # since the cost of a batch is only estimated here


@dataclass(frozen=True, slots=True)
class PackedBatch:
    """Rows that are padded to one width. A row without conversations is only padding."""

    rows: Sequence[Row]
    width: int


def rounded(tokens: float) -> int:
    """Up to a width."""
    return math.ceil(tokens / MULTIPLE) * MULTIPLE


def packed_rows(lengths: Lengths, tokens: int) -> list[Row]:
    """All conversations in nearly full rows of `tokens` at most. A longer one gets a row as wide as the longest, and
    shorter ones fill that."""
    supply = _Supply(lengths)
    longest, rows = rounded(lengths.max()), []
    while supply.longest > tokens:
        rows.append(supply.fill(longest))
    count = len(supply.copy().rows(tokens))
    # the narrowest rows of which no more are needed, so that the last one is full too
    low, high = rounded(max(supply.longest, supply.tokens / max(count, 1))) // MULTIPLE, rounded(tokens) // MULTIPLE
    while low < high:
        middle = (low + high) // 2
        low, high = (low, middle) if len(supply.copy().rows(middle * MULTIPLE)) <= count else (middle + 1, high)
    return rows + supply.rows(high * MULTIPLE)


class _Supply:
    """The conversations that have no row yet, by their length."""

    def __init__(self, lengths: Lengths) -> None:
        self._numbers: dict[int, list[int]] = {}
        for number, length in enumerate(lengths.tolist()):
            self._numbers.setdefault(length, []).append(number)
        self._lengths = sorted(self._numbers)

    @property
    def longest(self) -> int:
        return self._lengths[-1] if self._lengths else 0

    @property
    def tokens(self) -> int:
        return sum(length * len(numbers) for length, numbers in self._numbers.items())

    def copy(self) -> _Supply:
        other = _Supply(np.empty(0, np.int64))
        other._numbers = {length: numbers.copy() for length, numbers in self._numbers.items()}
        other._lengths = self._lengths.copy()
        return other

    def fill(self, room: int) -> Row:
        """Take the longest that fits, again and again: first-fit decreasing."""
        row = []
        while place := bisect_right(self._lengths, room):
            length = self._lengths[place - 1]
            row.append(self._numbers[length].pop())
            if not self._numbers[length]:
                del self._lengths[place - 1]
            room -= length
        return row

    def rows(self, width: int) -> list[Row]:
        """Take all. None may be longer than `width`."""
        return list(iter(lambda: self.fill(width), []))


def balanced_rows(lengths: Lengths, size: int) -> list[Row]:
    """Rows of `size` conversations each, with nearly equal numbers of tokens. `size` divides their number."""
    rows: list[Row] = [[] for _ in range(len(lengths) // size)]
    # Each row counts with the shortest that it could still get, so a long conversation is joined by short ones.
    shortest = int(lengths.min())
    unfilled = [(0, number) for number in range(len(rows))]
    for conversation in np.argsort(-lengths, kind="stable").tolist():
        tokens, number = heapq.heappop(unfilled)
        rows[number].append(conversation)
        if len(rows[number]) < size:
            heapq.heappush(unfilled, (tokens + int(lengths[conversation]) - shortest, number))
    return rows


def one_row_each(rows: Sequence[Row], lengths: Lengths, attention_tokens: float) -> list[PackedBatch]:
    """A batch for each packed row. At a width of `attention_tokens`, attention costs as much as all other layers."""
    needed = np.array([lengths[row].sum() for row in rows])
    widths = _evened(few_widths(needed), attention_tokens)
    return [PackedBatch([row], width) for row, width in zip(rows, widths.tolist(), strict=True)]


def grouped_by_count(groups: NDArray[np.int64], lengths: Lengths, attention_tokens: float) -> list[PackedBatch]:
    """A batch for each row of `groups`, in which each conversation has its own row."""
    widths = _evened(few_widths(lengths[groups].max(1)), attention_tokens)
    return [
        PackedBatch([[one] for one in group], width)
        for group, width in zip(groups.tolist(), widths.tolist(), strict=True)
    ]


def grouped_by_tokens(lengths: Lengths, tokens: int) -> list[PackedBatch]:
    """Batches of about `tokens`, of conversations of similar length that each have their own row."""
    widths, waiting = few_widths(lengths), np.argsort(lengths, kind="stable").tolist()
    batches = []
    while waiting:
        width = int(widths[waiting[-1]])
        size = max(1, min(round(tokens / width), len(lengths)))
        rows = [[waiting.pop()] if waiting else [] for _ in range(size)]
        batches.append(PackedBatch(rows[::-1], width))  # padding first: see `rows.py`
    return batches


def few_widths(needed: Lengths) -> Lengths:
    """For each of `needed` one of a few widths, which are chosen for the least padding."""
    needed = -(-needed // MULTIPLE) * MULTIPLE
    widths = np.unique(needed)
    if len(widths) > _CANDIDATES_MAX:
        widths = np.unique(widths[np.searchsorted(widths, np.geomspace(widths[0], widths[-1], _CANDIDATES_MAX) - 0.5)])
    up_to = np.searchsorted(np.sort(needed), widths, side="right")
    # tokens[i]: of all rows up to widths[i], with that width and as many smaller ones as there have been rounds
    tokens, rounds = (up_to * widths).astype(float), list[NDArray[np.intp]]()
    added = np.where(widths[:, None] < widths, (up_to - up_to[:, None]) * widths, np.inf)
    while len(rounds) + 1 < min(_WIDTHS_MAX, len(widths)) and tokens[-1] > (1 + _PADDING_WANTED) * needed.sum():
        totals = tokens[:, None] + added
        rounds.append(totals.argmin(0))
        tokens = totals.min(0)
    places = [len(widths) - 1]
    for next_smaller in reversed(rounds):
        places.append(next_smaller[places[-1]])
    chosen = widths[places[::-1]]
    return chosen[np.searchsorted(chosen, needed)]


def _evened(widths: Lengths, attention_tokens: float) -> Lengths:
    """The narrowest widened until no batch costs more times the mean than nodes accept."""
    while True:
        costs = widths * (1 + widths / attention_tokens)
        if costs.max() <= _SPREAD_WANTED * costs.mean():
            return widths
        widths = np.maximum(widths, min(rounded(1.03 * widths.min()), widths.max()))
