"""Measures how fast the studio responds, in Chromium on a `cyxnode studio --local`.

Each module of `studio_parts/` states its method. All timings are wall-clock times, so the machine should be idle.

    .venv/bin/python benchmarks/studio.py [--json] [--only PART ...]

Chromium shares the cores with a chain and two nodes.
"""

from __future__ import annotations

import sys
import tempfile
from contextlib import redirect_stdout
from pathlib import Path

from reporting.command import parse_options, report_figures

sys.path.insert(0, str(Path(__file__).parents[1] / "tests"))

from studio_parts import curves, first_screen, preview, requote

from support.gateway.browsers import open_browser
from support.gateway.studio_world import local_studio

PARTS = {
    "first_screen": first_screen.measure,
    "requote": requote.measure,
    "preview": preview.measure,
    "curves": curves.measure,
}
UPPER_LIMITS = {"first_screen_s": 1, "preview_s": 2, "curves_s": 1, "requote_s": 1}
LOWER_LIMITS = {"spike_visible": 1}


def main() -> int:
    """Print and store the figures. Return 1 if a target is missed."""
    options = parse_options(__doc__, PARTS)
    figures = dict[str, float]()
    with (
        redirect_stdout(sys.stderr),
        tempfile.TemporaryDirectory() as folder,
        local_studio(Path(folder)) as studio,
        open_browser() as browser,
    ):
        for part in options.only:
            figures |= PARTS[part](browser, studio)
    return report_figures("studio", figures, LOWER_LIMITS, UPPER_LIMITS, as_json=options.json)


if __name__ == "__main__":
    sys.exit(main())
