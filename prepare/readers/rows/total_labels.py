"""The words for a sum or a mean. Such a label only raises the question whether its row is a total."""

from __future__ import annotations

import re

_WORDS = """
    total totals subtotal subtotals sum sums overall totale totali subtotale totaal subtotaal eindtotaal totaux totales
    totais totalt ensemble somme somma soma suma summa summe gesamt gesamtsumme zwischensumme gesamtergebnis ergebnis
    insgesamt zusammen ialt alt delsumma yhteensä celkem součet mezisoučet spolu razem ogółem łącznie összesen összeg
    végösszeg ukupno skupaj kokku kopā viso toplam jumlah tổng σύνολο итого итог всего сумма всього разом усього общо
    المجموع الإجمالي कुल รวม
    average mean avg durchschnitt mittelwert moyenne promedio media média gemiddelde průměr średnia среднее
"""
_WORD = "|".join(_WORDS.split())
_SIGNS = "[合小总總総累][计計]|[总總総][数數]|[합소총]계|平均|평균"
_GAP = r"[-\s:*()\[\].,_/]"
# Both patterns are for Arrow and for Python. "North Total" is a label, and "Grand total:" is a bare one.
LABEL = rf"(^|{_GAP})({_WORD})($|{_GAP})|{_SIGNS}"
BARE_LABEL = rf"^{_GAP}*((grand|sub){_GAP}*)?({_WORD}|{_SIGNS})({_GAP}+g[eé]n[eé]ral)?{_GAP}*$"


def is_label(cell: str) -> bool:
    return re.search(LABEL, cell, re.IGNORECASE) is not None


def is_bare_label(cell: str) -> bool:
    return re.search(BARE_LABEL, cell, re.IGNORECASE) is not None
