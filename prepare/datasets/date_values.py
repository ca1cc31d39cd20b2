"""Turns dates and times into numbers. Exported models include these functions, as they do those of `cell_values`."""

from __future__ import annotations

import math
import re
import unicodedata
from collections.abc import Mapping, Sequence
from datetime import date

from .cell_values import is_gap_marker


def folded_date(text: str) -> str:
    """Return a date in lower case and without accents, in which "p. m." has become one word."""
    text = " ".join(text.lower().split())
    if not text.isascii():
        letters = (char for char in unicodedata.normalize("NFKD", text) if unicodedata.category(char) != "Mn")
        text = unicodedata.normalize("NFC", "".join(letters))
        text = re.sub(r"(?<=\d)[年月日년월일] ?", ". ", text).strip()
    return re.sub(r"(?<![^\W\d])([^\W\d])\. ?([^\W\d])\b\.?", r"\1\2", text)


def english_date(text: str, words: Mapping[str, str]) -> str:
    """Rewrite a date with English words and with colons in its time, such as "4 mrt 2024 15.07" as "4 mar 2024 15:07".

    `words` maps the words of a language to a month's first three letters, to "am" or "pm", or else to "".
    """

    def english_word(match: re.Match[str]) -> str:
        word = match[1]
        meanings = {words[word]} if word in words else {words[name] for name in words if name.startswith(word)}
        return f" {meanings.pop()} " if len(meanings) == 1 and (word in words or len(word) > 2) else match[0]

    text = re.sub(r"(?<=\d) ?h ?(?=\d\d\b)", ":", folded_date(text))
    if words:
        text = re.sub(r"([^\W\d]+(?:-feira)?)\.?", english_word, text)
        text = re.sub(r" ?([-/]) ?", r"\1", " ".join(text.replace(",", " ").split()))
        text = re.sub(r"^mar (?=.*\b[a-z]{3}\b)", "", text)  # It is also Tuesday in the Romance languages.
        text = re.sub(r"\b([ap]m) (\d[\d:.]+)$", r"\2 \1", text)
    text = re.sub(r"(?<=\d)\.(?= [a-z]| \d+:|$)", "", text)
    text = re.sub(r"(?<![\d:.])(\d\d?) ?([ap]m)$", r"\1:00 \2", text)
    if clock := re.fullmatch(r"(.*\d.*[ t])(\d\d?\.\d\d(?:\.\d\d)?)( ?[ap]m)?", text):
        text = clock[1] + clock[2].replace(".", ":") + (clock[3] or "")
    return text


def days_of(cell: object, order: str, words: Mapping[str, str] | None = None, last_year: int = 2068) -> float:
    """Return the days since 1970 by the clock as written, or NaN for a missing cell. Raises ValueError.

    `order` is "time" for times without a date. Otherwise it says how to read 01/02/2024: as "dmy", as "mdy", or, with
    "ymd", only if a day above 12 tells. "yymd" reads 24/02/01 with its year first. A date that begins with a year of
    four digits or names its month is read in any order. A year of two digits is at most `last_year`. `words` are those
    of `english_date`.
    """
    text = str(cell).strip().lower()
    if not text[:1].isdecimal() and is_gap_marker(str(cell)):
        return math.nan
    if words is not None:
        text = english_date(text, words)
        if not text.isascii():
            raise ValueError("a word of the date is not known")
    if order == "time" and re.fullmatch(r"\d\d?\.\d\d\.\d\d", text):
        text = text.replace(".", ":")
    zone = r"(?:z|[a-z]{2,3}[tc]\b)?(?:[-+]\d\d(?::?\d\d)?)?"
    clock = re.search(rf"t?([01]?\d|2[0-3]):([0-5]\d)(?::([0-5]\d(?:[.,]\d+)?))?\s?(?:([ap])\.?m\.?)? ?{zone}", text)
    seconds = 0.0
    if clock:
        hour = int(clock[1]) % 12 + 12 * (clock[4] == "p") if clock[4] else int(clock[1])
        seconds = 3600 * hour + 60 * int(clock[2]) + float((clock[3] or "0").replace(",", "."))
        text = text.replace(clock[0], " ").strip()
    if order == "time" and text:
        raise ValueError("expected a time without a date")
    return seconds / 86_400 + (0 if order == "time" else (date_of(text, order, last_year) - date(1970, 1, 1)).days)


def date_of(text: str, order: str, last_year: int) -> date:
    """Return the date in a lower-case text. A month or a quarter stands for its first day. Raises ValueError."""
    if period := re.fullmatch(r"(\d{4})[- ]?([mqt])(\d\d?)", re.sub(r"^([qt]\d)[-/ ](\d{4})$", r"\2\1", text)):
        return date(int(period[1]), int(period[3]) if period[2] == "m" else 3 * int(period[3]) - 2, 1)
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
    elif order == "ymd" and re.fullmatch(r"\d\d?[-/.] ?\d\d?[-/.] ?\d{4}", text) and max(map(int, numbers[:2])) > 12:
        layout = "dmy" if int(numbers[0]) > 12 else "mdy"
    elif order == "ymd" or (order == "yymd" and numbers and len(numbers[-1]) > 2):
        raise ValueError("the order of day, month and year is not known")
    else:
        layout = order[-3:]
    parts = dict(zip(layout, numbers + months, strict=True))
    year = int(parts["y"])
    if len(parts["y"]) == 2:
        year = last_year - (last_year - year) % 100
    return date(year, int(parts["m"]), int(parts.get("d", 1)))


def date_features(days: float, mean: float, scale: float, periods: Sequence[float]) -> list[float]:
    """Return a scaled trend, and the first three harmonics of each period in days. A missing date gives zeros."""
    if math.isnan(days):
        return [0.0] * (1 + 6 * len(periods))
    angles = [math.tau * harmonic * (days % period) / period for period in periods for harmonic in (1, 2, 3)]
    return [(days - mean) / scale, *map(math.sin, angles), *map(math.cos, angles)]
