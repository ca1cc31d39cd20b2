"""Recognizes rows of totals. A label such as "Total" only raises the question, and the numbers answer it."""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from decimal import Decimal

import numpy as np

from ..datasets.cell_numbers import possible_numbers
from .layout_cells import Pattern, Row, cell_at

_SUM_WORDS = """
    total totals subtotal subtotals sum sums overall totale totali subtotale totaal subtotaal eindtotaal totaux totales
    totais totalt ensemble somme somma soma suma summa summe gesamt gesamtsumme zwischensumme gesamtergebnis ergebnis
    insgesamt zusammen ialt alt delsumma yhteensä celkem součet mezisoučet spolu razem ogółem łącznie összesen összeg
    végösszeg ukupno skupaj kokku kopā viso toplam jumlah tổng σύνολο итого итог всего сумма всього разом усього общо
    المجموع الإجمالي कुल รวม
"""
_MEAN_WORDS = "average mean avg durchschnitt mittelwert moyenne promedio media média gemiddelde průměr średnia среднее"
_LABEL_WORDS = frozenset(f"{_SUM_WORDS} {_MEAN_WORDS}".split())
_LABEL_SIGNS = re.compile("[合小总總総累][计計]|[总總総][数數]|[합소총]계|平均|평균")
_PUNCTUATION = str.maketrans(dict.fromkeys(":*()[].,-_/", " "))
_LABEL_MAX_CHARS = 80
_LABEL_WORDS_MAX = 6
_LABEL_COLUMNS = 3  # Further right, a label is looked for only in rows that stand out anyway.
_COLUMNS_MAX = 24  # The columns that are added up.
_WINDOW_ROWS = 2_048  # The rows that are kept to be added up. Earlier ones are assumed to be like them.
_MEAN_DIGITS_MIN = 3  # A mean with fewer significant digits, such as 3 or 2000, is also an ordinary value.
_SUM_DIGITS_MIN = 4  # The same for the sums of a row whose label does not call it a total.
_GROUPS_MAX = 64  # The earlier totals from which a subtotal may count.


def has_label_word(text: str) -> bool:
    """Return whether a text has a word for a sum or a mean, in one of the common languages."""
    has_word = not _LABEL_WORDS.isdisjoint(text.lower().translate(_PUNCTUATION).split())
    return has_word or (not text.isascii() and _LABEL_SIGNS.search(text) is not None)


def labels_among(cells: Collection[str]) -> set[str]:
    """Return the cells that may label a total. This is quick if there are none."""
    if not has_label_word(" ".join(cells)):
        return set()
    return {cell for cell in cells if _is_label(cell)}


def label_of(cells: Sequence[str]) -> str:
    """Return the cell that may label a row as a total, or ""."""
    texts = [cell.strip() for cell in cells if cell.strip()][:_LABEL_COLUMNS]
    return next((text for text in texts if _is_label(text)), "")


def is_bare_label(label: str) -> bool:
    """Return whether a label says nothing but "total", unlike the name "Total Energies"."""
    words = label.lower().translate(_PUNCTUATION).split()
    return bool(words) and all(has_label_word(word) or word in ("grand", "sub", "général", "general") for word in words)


def _is_label(text: str) -> bool:
    return len(text) <= _LABEL_MAX_CHARS and len(text.split()) <= _LABEL_WORDS_MAX and has_label_word(text)


class Totals:
    """The sums of a table's examples so far. Numbers are parsed only when a row is to be compared with them."""

    def __init__(self, pattern: Pattern, is_repeated: Callable[[int, int], bool]) -> None:
        """`is_repeated` tells from a line and a column whether a cell repeats a merged one, which counts once."""
        self._is_repeated = is_repeated
        self._pattern = pattern
        self._places = sorted(pattern.numbers)[-_COLUMNS_MAX:]
        self._recent_rows = deque[Row](maxlen=_WINDOW_ROWS)
        self._new_count = 0
        # For each column: the sums of the smallest and of the largest readings (1.200 has two), the count of numbers,
        # the count of those other than 0, and the count of rows that were only estimated.
        self._sums = np.zeros((len(self._places), 5))
        self._largest = np.zeros(len(self._places))
        self._group_starts = deque([self._sums], maxlen=_GROUPS_MAX)

    def add(self, rows: Sequence[Row]) -> None:
        """Count some examples."""
        self._recent_rows.extend(rows)
        self._new_count += len(rows)

    def begin_group(self) -> None:
        """Note that a subtotal may count from here."""
        self._group_starts.append(self._current_sums())

    def is_total(self, cells: Sequence[str], *, is_last: bool = False) -> bool:
        """Return whether a row sums up all examples so far, or those since an earlier total.

        `is_last` says that it ends the table, and that no example has had its label. It may then also hold means.
        """
        readings = {index: _readings(cell_at(cells, place)) for index, place in enumerate(self._places)}
        readings = {index: numbers for index, numbers in readings.items() if numbers}
        label = label_of(cells)
        other_labels = [cell_at(cells, place) for place in self._pattern.labels if cell_at(cells, place) != label]
        if label and readings and any(cell_at(cells, place) == label for place in self._pattern.values):
            return True
        readings = {index: numbers for index, numbers in readings.items() if any(numbers)}
        if not readings:
            return False
        sums = self._current_sums()
        is_bare = is_bare_label(label)
        is_mean = is_bare and not set(_MEAN_WORDS.split()).isdisjoint(label.lower().translate(_PUNCTUATION).split())
        if is_mean:
            are_means = all(_is_mean(numbers, sums[index].tolist()) for index, numbers in readings.items())
            return is_last and are_means and _digit_count(readings.values()) >= _MEAN_DIGITS_MIN
        is_largest = any(max(map(abs, numbers)) > self._largest[index] for index, numbers in readings.items())
        if is_last and is_bare and is_largest and other_labels and not any(other_labels):
            return True
        is_marked = bool(label) or not all(other_labels) or not cells[0].strip()
        differences = (sums - start for start in (0, *reversed(self._group_starts)))
        return any(self._adds_up(readings, difference.tolist(), label, is_marked) for difference in differences)

    def _adds_up(
        self, readings: dict[int, tuple[float, ...]], sums: list[list[float]], label: str, is_marked: bool
    ) -> bool:
        """Return whether a row's numbers equal the sums so well that chance does not explain it.

        The less its labels say, the more the numbers must show: 1, 2, 3 is no sum, and neither is a repeated year.
        """
        is_bare = is_bare_label(label)
        matching_readings = list[tuple[float, ...]]()
        matches = list[tuple[float, bool]]()  # For each matching column: its addends, and whether it has many digits.
        for index, numbers in readings.items():
            low, high, _, addends, estimated = sums[index]
            size = max(map(abs, numbers))
            if estimated:  # Only a total is worth thousands of rows.
                is_match = _is_near(numbers, (2 * low, 2 * high), 0.9) and size > 10 * self._largest[index]
            else:
                is_match = _is_near(numbers, (low, high), 0.005 if is_bare else 0.0001)
                is_match &= is_bare or addends < 2 or abs(size - self._largest[index]) > 0.01 * size
            if is_match:
                matches.append((addends, size >= 100 or size % 1 > 0))
                matching_readings.append(numbers)
        strong_count = sum(is_precise and addends >= (3 if is_marked else 5) for addends, is_precise in matches)
        is_complete = len(matches) == len(readings)
        if is_bare:
            has_sum = any(addends > 1 or is_precise for addends, is_precise in matches)
            return strong_count > 0 or len(matches) > 1 or (has_sum and 2 * len(matches) >= len(readings))
        if _digit_count(matching_readings) < _SUM_DIGITS_MIN and not (label and (strong_count or len(matches) > 1)):
            return False
        if not is_marked:
            return strong_count > 1 or (strong_count > 0 and is_complete)
        if strong_count:
            return strong_count > 1 or 2 * len(matches) >= len(readings)
        if len(matches) < 2:
            return is_complete and matches[0] == (2, True)
        return is_complete and any(addends >= 5 or is_precise for addends, is_precise in matches)

    def _current_sums(self) -> np.ndarray:
        if self._new_count:
            sums = np.zeros_like(self._sums)
            scale = self._new_count / len(self._recent_rows)
            for index, place in enumerate(self._places):
                records = (cells for line, cells, _ in self._recent_rows if not self._is_repeated(line, place))
                low, high = _extreme_readings(cell_at(cells, place) for cells in records)
                sums[index] = sum(low), sum(high), len(low), sum(map(bool, low)), scale > 1
                self._largest[index] = max(self._largest[index], max(map(abs, high), default=0))
            self._sums = self._sums + scale * sums
            self._recent_rows.clear()
            self._new_count = 0
        return self._sums


def _is_near(numbers: Sequence[float], targets: Iterable[float], tolerance: float) -> bool:
    return any(abs(number - target) <= tolerance * abs(target) for target in targets for number in numbers)


def _is_mean(numbers: Sequence[float], sums: Sequence[float]) -> bool:
    """Return whether a cell shows the mean of a column, to its last digit."""
    low, high, count, _, estimated = sums
    for number in numbers if count > 2 else ():
        decimals = len(repr(number).partition(".")[2].rstrip("0"))
        tolerance = 0.5 * 10.0**-decimals + (0.005 if estimated else 1e-9) * abs(number)
        if min(abs(number - low / count), abs(number - high / count)) <= tolerance:
            return True
    return False


def _digit_count(readings: Iterable[Sequence[float]]) -> int:
    """Return the number of significant digits in some cells. 1200 has two."""
    return sum(len(Decimal(repr(numbers[0])).normalize().as_tuple().digits) for numbers in readings)


def _readings(cell: str) -> tuple[float, ...]:
    if cell[-4:-3] != ".":
        with suppress(ValueError):
            return (number,) if abs(number := float(cell)) < 1e100 else ()
    numbers = possible_numbers(cell, is_abbreviated=True) if 0 < len(cell) < 40 else ()
    return tuple(number for number in numbers if abs(number) < 1e100)


def _extreme_readings(cells: Iterable[str]) -> tuple[list[float], list[float]]:
    readings = list(filter(None, map(_readings, cells)))
    return [min(numbers, key=abs) for numbers in readings], [max(numbers, key=abs) for numbers in readings]
