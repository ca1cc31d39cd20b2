"""Makes one distinct name for each column from the rows of a header."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from itertools import zip_longest


def joined_names(header_rows: Sequence[Sequence[str]]) -> list[str]:
    """Join the rows of a header, column by column.

    A merged cell is saved in its first column only, so it also counts for the named columns to its right.
    """
    names = [name.strip() for name in header_rows[-1]]
    for cells in reversed(header_rows[:-1]):
        group = ""
        lower_names = names
        names = []
        for upper, lower in zip_longest(map(str.strip, cells), lower_names, fillvalue=""):
            group = upper or (group if lower else "")
            names.append(lower if group == lower else f"{group} {lower}".strip())
            group = group if lower else ""
    return names


def distinct_names(names: Sequence[str]) -> list[str]:
    """Rename the repetitions of a name to `name.1`, `name.2` and so on, as pandas does."""
    taken = set(names)
    counts = Counter[str]()
    results = list[str]()
    for name in names:
        result = name
        while name and counts[name] and (result := f"{name}.{counts[name]}") in taken:
            counts[name] += 1
        counts[name] += 1
        taken.add(result)
        results.append(result)
    return results
