"""Renders a simulation report as a self-contained HTML file that loads nothing from the network.

`report.html` holds the styles and the plotting helpers. It receives the report as JSON, and the script that draws it as
SVG: `run.js` or `study.js`.
"""

from __future__ import annotations

import json
from importlib.resources import files

from .report import Report

TEMPLATE = "report.html"
DATA_MARK = "/*DATA*/null"
SCRIPT_MARK = "/*SCRIPT*/"
TITLE_MARK = "<!--TITLE-->"


def html_of(report: Report) -> str:
    """Return the HTML page for the detailed report of a run."""
    return _page(f"cyxnode sim, seed {report['seed']}", "run.js", report)


def html_of_study(report: Report) -> str:
    """Return the HTML page with the curves of a study."""
    return _page("cyxnode sim, study", "study.js", report)


def _page(title: str, script_name: str, report: Report) -> str:
    """Fill the template. The JSON is escaped so that it cannot close its script element."""
    template = (files(__package__) / TEMPLATE).read_text(encoding="utf-8")
    script = (files(__package__) / script_name).read_text(encoding="utf-8")
    data = json.dumps(report, separators=(",", ":"), ensure_ascii=True)
    for character in "<>&":
        data = data.replace(character, f"\\u{ord(character):04x}")
    return template.replace(TITLE_MARK, title).replace(SCRIPT_MARK, script).replace(DATA_MARK, data)
