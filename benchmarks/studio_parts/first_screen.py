"""Measures the time from the page's request until the Fine-tune screen is usable.

Each visit has a new browser profile, so nothing is cached. The page's own clock stops after the first painted frame in
which the screen has its inputs and nothing is still loading. The first visit is also the server's first.

The figure is the median of seven visits.
"""

from __future__ import annotations

from statistics import median
from typing import Any

from support.gateway.browsers import strict_page
from support.gateway.studio_world import Studio

VISITS = 7
STOPWATCH = """requestAnimationFrame(function check() {
  const isUsable = document.querySelector("main input[type=file]") && !document.querySelector(".ui-loading");
  if (isUsable) setTimeout(() => { window.usableAtMs = performance.now(); });
  else requestAnimationFrame(check);
})"""


def measure(browser: Any, studio: Studio) -> dict[str, float]:
    times_s = [_visit(browser, studio) for _ in range(VISITS)]
    return {"first_screen_s": median(times_s), "first_screen_slowest_s": max(times_s)}


def _visit(browser: Any, studio: Studio) -> float:
    with strict_page(browser) as page:
        page.add_init_script(STOPWATCH)
        page.goto(studio.link())
        return float(page.wait_for_function("() => window.usableAtMs").json_value()) / 1000
