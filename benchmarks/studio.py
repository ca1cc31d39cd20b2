"""Measures how fast the studio responds, in Chromium on a `cyxnode studio --local`.

Each module of `studio_parts/` states its method. All timings are wall-clock times, so the machine should be idle.

    .venv/bin/python benchmarks/studio.py [--json] [--only PART ...]
"""

from __future__ import annotations

import argparse
import json
import sys
import tempfile
from contextlib import redirect_stdout
from pathlib import Path

from reporting.store import store_result

sys.path.insert(0, str(Path(__file__).parents[1] / "tests"))

from studio_parts import curves, first_screen, preview

from browsers import open_browser
from studio_world import local_studio

PARTS = {"first_screen": first_screen.measure, "preview": preview.measure, "curves": curves.measure}
UPPER_LIMITS = {"first_screen_s": 1, "preview_s": 2, "curves_s": 1}
LOWER_LIMITS = {"spike_visible": 1}


def main() -> int:
    """Print and store the figures. Return 1 if a target is missed."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--json", action="store_true")
    parser.add_argument("--only", nargs="+", choices=PARTS, default=list(PARTS))
    options = parser.parse_args()
    figures = dict[str, float]()
    with (
        redirect_stdout(sys.stderr),
        tempfile.TemporaryDirectory() as folder,
        local_studio(Path(folder)) as studio,
        open_browser() as browser,
    ):
        for part in options.only:
            figures |= PARTS[part](browser, studio)
    figures = {name: round(value, 3) for name, value in figures.items()}
    missed = [name for name, bound in UPPER_LIMITS.items() if figures.get(name, bound) > bound]
    missed += [name for name, bound in LOWER_LIMITS.items() if figures.get(name, bound) < bound]
    store_result("studio", figures)
    if options.json:
        print(json.dumps(figures, indent=1))
    else:
        for name, value in figures.items():
            print(f"{name:28} {value}{'  MISSED' if name in missed else ''}")
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main())
