"""Measures how long five runs of 100,000 steps take to draw, and whether a ten-step spike is visible.

The records are synthetic, and as large as such a run's can be: every step has a loss and a progress report. The time
runs from opening the comparison in the list of runs until the loss chart has five lines and the spike's pixels. It
includes reading the records and sending all their losses. `curves_all_s` also waits for learning rates and step times.
Each figure is the median of three new pages.

The benchmark fails unless the spike is visible.
"""

from __future__ import annotations

import time
from statistics import median
from typing import Any

from support.gateway.browsers import strict_page
from support.gateway.long_runs import PEAKS, is_spike_visible, recorded_runs
from support.gateway.studio_world import Studio

REPEATS = 3
_HAS_FIVE_LINES = """(title) => {
  const chart = document.querySelector(`figure[aria-label="${title}"]:has(canvas)`);
  return chart?.querySelectorAll("li").length === 5;
}"""


def measure(browser: Any, studio: Studio) -> dict[str, float]:
    loss_times = []
    all_times = []
    spikes = []
    with recorded_runs(studio) as runs:
        query = "&".join(f"run={run_id}" for run_id in runs.add_five(report_steps=1))
        for _ in range(REPEATS):
            with strict_page(browser) as page:
                page.goto(runs.link("/runs"))
                page.get_by_role("link", name="long-4").wait_for()
                started_s = time.perf_counter()
                page.evaluate("(query) => { location.hash = `/runs/compare?${query}`; }", query)
                page.wait_for_function(f"() => ({_HAS_FIVE_LINES})('Loss') && ({PEAKS})(3).length")
                loss_times.append(time.perf_counter() - started_s)
                page.wait_for_function(_HAS_FIVE_LINES, arg="Step time (ms)")
                all_times.append(time.perf_counter() - started_s)
                spikes.append(is_spike_visible(page))
    return {"curves_s": median(loss_times), "curves_all_s": median(all_times), "spike_visible": int(all(spikes))}
