"""Looks up how the common locales write numbers and dates. Babel is imported only when a cell needs its data."""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Iterable
from functools import cache
from itertools import product
from typing import TYPE_CHECKING

from ...protocol.errors import LocalError
from .date_values import folded_date

if TYPE_CHECKING:
    from babel import Locale

COMMON_LOCALES = (
    *("en_US", "en_GB", "en_IN", "en_ZA", "de_DE", "de_AT", "de_CH", "fr_FR", "es_ES", "es_MX", "es_PE", "it_IT"),
    *("pt_BR", "pt_PT", "nl_NL", "sv_SE", "da_DK", "nb_NO", "fi_FI", "pl_PL", "cs_CZ", "sk_SK", "hu_HU", "ro_RO"),
    *("bg_BG", "el_GR", "tr_TR", "ru_RU", "uk_UA", "id_ID", "ms_MY", "ja_JP", "ko_KR", "zh_CN"),
)
_OTHER_CURRENCY_NAMES = ("rs", "fr", "sfr", "tl", "руб", "円", "元", "원")  # People write these, and Babel lacks them.
_CLOCK_WORDS = {"de": ("um", "Uhr"), "fr": ("à", "er"), "fi": ("klo",), **dict.fromkeys(("sv", "da", "nb"), ("kl",))}
_MONTHS = ("jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec")
_ENGLISH_WORDS = frozenset({"t", "z", "h", "am", "pm", "utc", "gmt"})  # These need no vocabulary.
_WORD = re.compile(r"[^\W\d]+(?:-feira)?")  # Portuguese weekdays have a hyphen.
_WORDS_MAX = 100


@cache
def find_locale(name: str) -> Locale:
    """Return the locale with a name such as "de" or "en-GB". Raises LocalError."""
    from babel import Locale, UnknownLocaleError

    try:
        return Locale.parse(name.replace("-", "_"))
    except (UnknownLocaleError, ValueError):
        raise LocalError(f"{name[:40]!r} is not known", field="locale", fix="give one such as de or en_GB") from None


def decimal_mark_of(locale: str) -> str:
    """Return "," or ".", whichever a locale writes before decimals."""
    return "," if find_locale(locale).number_symbols["latn"]["decimal"] == "," else "."


def is_currency(unit: str) -> bool:
    """Return whether a text is the symbol or the ISO code of a currency."""
    if any(unicodedata.category(char) == "Sc" for char in unit):
        return len(unit) <= 5 and sum(not char.isalpha() for char in unit.replace(" ", "")) == 1
    name = unit.rstrip(".")
    return len(name) <= 3 and (name in _currency_codes() or name.lower() in _currency_names())


@cache
def _currency_codes() -> frozenset[str]:
    from babel.core import get_global

    return frozenset(get_global("all_currencies"))


@cache
def _currency_names() -> frozenset[str]:
    from babel.numbers import get_territory_currencies

    symbols = [
        locale.currency_symbols.get(code, code)
        for locale in map(find_locale, COMMON_LOCALES)
        for code in (*get_territory_currencies(locale.territory or ""), "USD", "EUR")
    ]
    return frozenset({*(symbol.rstrip(".").lower() for symbol in symbols), *_OTHER_CURRENCY_NAMES})


def date_order_in(locale: str) -> str:
    """Return the order in which a locale writes a short date, by its name in `days_of`."""
    pattern = find_locale(locale).date_formats["short"].pattern.lower()
    return {"d": "dmy", "m": "mdy", "y": "yymd"}[min("dmy", key=pattern.index)]


def date_words(texts: Iterable[str]) -> dict[str, str]:
    """Return the vocabulary for `english_date` of the locales that know most of the words in some dates."""
    words = {word for text in texts for word in _WORD.findall(folded_date(text))}
    if all(word in _ENGLISH_WORDS for word in words):
        return {}
    vocabularies = [_vocabulary(locale) for locale in COMMON_LOCALES]
    sample = sorted(words)[:_WORDS_MAX]
    counts = [
        sum(word in known or (len(word) > 2 and any(name.startswith(word) for name in known)) for word in sample)
        for known in vocabularies
    ]
    best_vocabularies = [known for known, count in zip(vocabularies, counts, strict=True) if count == max(counts) > 0]
    merged_words = {word: "" for known in best_vocabularies for word in known}
    for known in reversed(best_vocabularies):
        merged_words |= {word: meaning for word, meaning in known.items() if meaning}
    return merged_words


@cache
def _vocabulary(name: str) -> dict[str, str]:
    locale = find_locale(name)
    patterns = [*locale.date_formats.values(), *locale.datetime_formats.values()]
    fillers = [re.sub(r"'([^']*)'|[a-zA-Z]", r" \1 ", getattr(pattern, "pattern", pattern)) for pattern in patterns]
    meanings = dict.fromkeys([*fillers, *_CLOCK_WORDS.get(locale.language, ())], "")
    for context, width in product(("format", "stand-alone"), ("wide", "abbreviated")):
        meanings |= dict.fromkeys(locale.days[context][width].values(), "")
    meanings |= {locale.day_periods["format"]["abbreviated"][half]: half for half in ("am", "pm")}
    for context, width in product(("format", "stand-alone"), ("wide", "abbreviated")):
        months = locale.months[context][width].items()
        meanings |= {text: _MONTHS[number - 1] for number, text in months if not any(map(str.isdecimal, text))}
    meanings |= {"mrz": "mar"} if locale.language == "de" else {}  # Excel's own abbreviation
    return {word: meaning for text, meaning in meanings.items() for word in _WORD.findall(folded_date(text))}
