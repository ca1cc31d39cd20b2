"""Turns dates and times into numbers. Exported models include these functions, as they do those of `cell_values`."""

from __future__ import annotations

import math
import re
from collections.abc import Sequence
from datetime import date

from .cell_values import is_missing_number


def days_of(cell: object, order: str) -> float:
    """Return the days since 1970 by the clock as written, or NaN for a missing cell. Raises ValueError.

    `order` is "time" for times without a date. Otherwise it says how to read 01/02/2024: as "dmy", as "mdy", or, with
    "ymd", not at all. A date that begins with its year or names its month is read in any of these three.
    """
    if is_missing_number(str(cell)):
        return math.nan
    text = str(cell).strip().lower()
    zone = r"(?:z|[a-z]{2,3}[tc]\b)?(?:[-+]\d\d(?::?\d\d)?)?"
    clock = re.search(rf"t?([01]?\d|2[0-3]):([0-5]\d)(?::([0-5]\d(?:[.,]\d+)?))?\s?(?:([ap])\.?m\.?)? ?{zone}", text)
    seconds = 0.0
    if clock:
        hour = int(clock[1]) % 12 + 12 * (clock[4] == "p") if clock[4] else int(clock[1])
        seconds = 3600 * hour + 60 * int(clock[2]) + float((clock[3] or "0").replace(",", "."))
        text = text.replace(clock[0], " ").strip()
    if order == "time" and text:
        raise ValueError("expected a time without a date")
    return seconds / 86_400 + (0 if order == "time" else (date_of(text, order) - date(1970, 1, 1)).days)


def date_of(text: str, order: str) -> date:
    """Return the date in a lower-case text. A month stands for its first day. Raises ValueError."""
    month_names = ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"]
    fillers = ("mon", "tue", "wed", "thu", "fri", "sat", "sun", "st", "nd", "rd", "th", "at")
    months = [str(month_names.index(word[:3]) + 1) for word in re.findall(r"[a-z]+", text) if word[:3] not in fillers]
    numbers = re.findall(r"\d{1,4}", text)
    if numbers and len(numbers[0]) == 4:
        layout = "y" + "d" * (len(numbers) > 1) + "m" if months else "ymd"[: max(2, len(numbers))]
    elif months:
        layout = "dym"
    elif len(numbers) == 2 and len(numbers[1]) == 4:
        layout = "my"
    elif order == "ymd" or re.fullmatch(r"\d\d-\d\d?-\d\d?", text):  # 24-01-15 may begin with its year.
        raise ValueError("the order of day, month and year is not known")
    else:
        layout = order
    parts = dict(zip(layout, numbers + months, strict=True))
    year = int(parts["y"])
    if len(parts["y"]) == 2:
        year += 2000 if year < 69 else 1900
    return date(year, int(parts["m"]), int(parts.get("d", 1)))


def date_features(days: float, mean: float, scale: float, periods: Sequence[float]) -> list[float]:
    """Return a scaled trend, and the first three harmonics of each period in days. A missing date gives zeros."""
    if math.isnan(days):
        return [0.0] * (1 + 6 * len(periods))
    angles = [math.tau * harmonic * (days % period) / period for period in periods for harmonic in (1, 2, 3)]
    return [(days - mean) / scale, *map(math.sin, angles), *map(math.cos, angles)]
