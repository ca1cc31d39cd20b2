"""Merges the classes of a target that people have typed in different ways, such as Yes, yes and YES."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

_LETTER_CLASSES_MAX = 10  # More single letters are an alphabet, in which `a` and `A` are different answers.


def merged_spellings(categories: Iterable[str]) -> dict[str, str]:
    """Map each spelling to the most frequent one that differs from it only in case or spaces, if there is one."""
    spellings_by_key: dict[str, list[str]] = {}
    for category, _ in Counter(filter(None, categories)).most_common():
        spellings_by_key.setdefault(" ".join(category.casefold().split()), []).append(category)
    if len(spellings_by_key) < 2 or sum(len(key) == 1 for key in spellings_by_key) > _LETTER_CLASSES_MAX:
        return {}  # Case is all that tells these classes apart, as with the genotypes AA, Aa and aa.
    return {other: usual for usual, *others in spellings_by_key.values() for other in others}
