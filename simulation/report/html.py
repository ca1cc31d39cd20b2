"""Renders a simulation report as a self-contained HTML file that loads nothing from the network.

The report is embedded as JSON in `report.html`, whose script draws the plots as SVG.
"""

from __future__ import annotations

import json
from importlib.resources import files

from .report import Report

TEMPLATE = "report.html"
DATA_MARK = "/*DATA*/null"
TITLE_MARK = "<!--TITLE-->"


def html_of(report: Report) -> str:
    """Return the HTML page for a detailed report. The JSON is escaped so that it cannot close its script element."""
    template = (files(__package__) / TEMPLATE).read_text(encoding="utf-8")
    data = json.dumps(report, separators=(",", ":"), ensure_ascii=True)
    for character in "<>&":
        data = data.replace(character, f"\\u{ord(character):04x}")
    return template.replace(TITLE_MARK, f"cyxnode sim, seed {report['seed']}").replace(DATA_MARK, data)
