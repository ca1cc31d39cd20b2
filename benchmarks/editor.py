"""Measures how well the model editor learns a raw table with its default settings, in Chromium.

It uploads the file to an empty canvas of a `cyxnode studio --local`, and starts the quoted run. The roles are the
guessed ones, unless --regression names a numeric target. The figures are those of the last step on the validation set.

The published files are `penguins.csv` of `allisonhorst/palmerpenguins` and `mpg.csv` of `mwaskom/seaborn-data`, with
their gaps. The validation set is a random fifth of the rows. `species` is among the names that the editor takes for a
target. For Auto MPG it guesses `origin`, so that run selects `mpg`.

    .venv/bin/python benchmarks/editor.py FILE [--regression COLUMN] [--json]
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from contextlib import redirect_stdout
from pathlib import Path
from typing import Any

from reporting.command import report_figures

sys.path.insert(0, str(Path(__file__).parents[1] / "tests"))

from support.gateway.browsers import open_browser, strict_page
from support.gateway.studio_world import Studio, start_quoted_run
from support.processes.commands import until

LOWER_LIMITS = {"penguins_accuracy_percent": 95}


def train(page: Any, studio: Studio, file: Path, target: str | None) -> str:
    """Train on a file, and return the run's id."""
    page.goto(studio.link("/editor"))
    page.get_by_role("button", name="Start from your data").click()
    page.get_by_role("region", name="Details").locator("input[type=file]").set_input_files(file)
    if target:
        page.get_by_label(f"Role of {target}", exact=True).select_option("Target: number")
    print(page.get_by_text(f"The model predicts {target or ''}").inner_text())
    run_id = start_quoted_run(page)
    until(lambda: studio.http.get(f"/v1/runs/{run_id}").json()["finished_at"], "the run has ended")
    return run_id


def validation_figures(studio: Studio, run_id: str) -> dict[str, float]:
    """Return the accuracy, or the root mean squared error beside the target's standard deviation."""
    trained_graph = studio.http.get(f"/v1/studio/graphs/trained/{run_id}").raise_for_status().json()
    target = trained_graph["preprocessing"]["target"]
    part = "others" if target["categories"] else "losses"
    curves = studio.http.get(f"/v1/studio/runs/{run_id}/curves?part={part}").json()["curves"]
    if target["categories"]:
        return {"accuracy_percent": 100 * curves["validation_accuracy"]["values"][-1]}
    return {"rmse": curves["validation_loss"]["values"][-1] ** 0.5 * target["scale"], "deviation": target["scale"]}


def main() -> int:
    """Print the figures, and store them under the file's name. Return 1 if a target is missed."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("file", type=Path)
    parser.add_argument("--regression", metavar="COLUMN")
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    with (
        redirect_stdout(sys.stderr),
        tempfile.TemporaryDirectory() as folder,
        Studio(Path(folder, "home"), "--local") as studio,
        open_browser() as browser,
        strict_page(browser) as page,
    ):
        figures = validation_figures(studio, train(page, studio, options.file, options.regression))
    figures = {f"{options.file.stem}_{name}": value for name, value in figures.items()}
    return report_figures("editor", figures, LOWER_LIMITS, {}, as_json=options.json)


if __name__ == "__main__":
    sys.exit(main())
