"""Looks up how the common locales write numbers and dates. Babel is imported only when a cell needs its data."""

from __future__ import annotations

import unicodedata
from functools import cache
from typing import TYPE_CHECKING

from ...protocol.errors import LocalError

if TYPE_CHECKING:
    from babel import Locale

COMMON_LOCALES = (
    *("en_US", "en_GB", "en_IN", "en_ZA", "de_DE", "de_AT", "de_CH", "fr_FR", "es_ES", "es_MX", "es_PE", "it_IT"),
    *("pt_BR", "pt_PT", "nl_NL", "sv_SE", "da_DK", "nb_NO", "fi_FI", "pl_PL", "cs_CZ", "sk_SK", "hu_HU", "ro_RO"),
    *("bg_BG", "el_GR", "tr_TR", "ru_RU", "uk_UA", "id_ID", "ms_MY", "ja_JP", "ko_KR", "zh_CN"),
)
_OTHER_CURRENCY_NAMES = ("rs", "fr", "sfr", "tl", "руб", "円", "元", "원")  # People write these, and Babel lacks them.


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
        return len(unit) <= 4
    return unit.rstrip(".").lower() in _currency_names() or unit in _currency_codes()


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
        for code in get_territory_currencies(locale.territory or "")
    ]
    return frozenset({*(symbol.rstrip(".").lower() for symbol in symbols), *_OTHER_CURRENCY_NAMES})
