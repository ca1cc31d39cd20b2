"""Fine-tunes SmolLM2 on a part of Banking77 in Chromium, with the studio's defaults, and reads the run's page.

FILE is the public `train.csv`, with the columns text and category. The part is all rows of `--categories` evenly spaced
categories. The studio guesses the columns' roles, holds rows out and evaluates them by exact match. The base model is
told the categories, and chooses among them.

The file comes from `PolyAI-LDN/task-specific-datasets`. Five categories have 628 rows, of which 62 are held out.

    .venv/bin/python benchmarks/banking77.py FILE [--categories N] [--json]
"""

from __future__ import annotations

import argparse
import csv
import sys
import tempfile
import time
from contextlib import redirect_stdout
from pathlib import Path
from typing import Any

from reporting.command import report_figures

sys.path.insert(0, str(Path(__file__).parents[1] / "tests"))

from support.gateway.browsers import open_browser, strict_page
from support.gateway.studio_world import Studio, start_quoted_run

MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"
LOWER_LIMITS = {"tuned_accuracy": 0.5}
QUOTE_TIMEOUT_MS = 900_000
RUN_TIMEOUT_S = 6 * 3_600
POLL_MS = 5_000


def write_part(source: Path, target: Path, count: int) -> dict[str, float]:
    """Copy the rows of `count` categories, and return the size of that part."""
    with source.open(newline="", encoding="utf-8") as file:
        header, *rows = filter(None, csv.reader(file))
    names = list(dict.fromkeys(category for _, category in rows))
    categories = {names[index * len(names) // count] for index in range(count)}
    rows = [row for row in rows if row[1] in categories]
    with target.open("w", newline="", encoding="utf-8") as file:
        csv.writer(file).writerows([header, *rows])
    return {"categories": len(categories), "rows": len(rows)}


def measure(page: Any, studio: Studio, model: str, data: Path) -> dict[str, float]:
    """Start a run from the form, and wait for the evaluation that its page begins."""
    page.goto(studio.link("/finetune"))
    page.get_by_label("Base model", exact=True).and_(page.locator("input")).fill(model)
    page.locator("input[type=file]").first.set_input_files(data)
    page.get_by_role("button", name="Start training").click(trial=True, timeout=QUOTE_TIMEOUT_MS)
    path = f"/v1/studio/runs/{start_quoted_run(page)}"
    deadline_s = time.monotonic() + RUN_TIMEOUT_S
    while not (state := studio.http.get(f"{path}/evaluation").json())["result"]:
        run = studio.http.get(path).json()
        has_nothing_to_ask = not (run["is_active"] or (run["result"] and state["prompts"]))
        if state["error"] or has_nothing_to_ask or time.monotonic() > deadline_s:
            sys.exit(f"there is no evaluation: {state['error'] or run['error'] or run['notes']}")
        page.wait_for_timeout(POLL_MS)
    page.get_by_role("cell", name="Exact match").wait_for()
    result = state["result"]
    return {
        "held_out_prompts": result["tuned"]["total"],
        **{f"{name}_accuracy": result[name]["accuracy"] for name in ("guessing", "base", "tuned")},
        **{f"tuned_accuracy_{end}": result["tuned"][end] for end in ("low", "high")},
    }


def main() -> int:
    """Print and store the figures. Return 1 if the target is missed."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("file", type=Path)
    parser.add_argument("--categories", type=int, default=5)
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    sys.argv = [options.file.name if Path(word) == options.file else word for word in sys.argv]  # It is published.
    with redirect_stdout(sys.stderr), tempfile.TemporaryDirectory() as folder:
        data = Path(folder, "banking77.csv")
        figures = write_part(options.file, data, options.categories)
        with Studio(Path(folder, "home"), "--local") as studio, open_browser() as browser, strict_page(browser) as page:
            figures |= measure(page, studio, MODEL, data)
    return report_figures("banking77", figures, LOWER_LIMITS, {}, as_json=options.json)


if __name__ == "__main__":
    sys.exit(main())
