"""Measures how soon the Fine-tune screen shows a new quote after the learning rate or the epoch count is changed.

Each time runs from the edit until the server has quoted the new value and "Start training" is enabled again, so it
includes the form's debounce, its check and any polling. `requote_s` is the slowest of ten edits. The model has two
layers, and the data has 400 rows.

A new quote is scaled from the last capture, and the job is captured again when it starts.
"""

from __future__ import annotations

import time
from statistics import median
from typing import Any

from support.gateway.browsers import strict_page
from support.gateway.studio_world import Studio

_CAN_START = """() => [...document.querySelectorAll("button:enabled")]
  .some((button) => button.textContent.includes("Start training"))"""


def measure(browser: Any, studio: Studio) -> dict[str, float]:
    with strict_page(browser) as page:
        page.goto(studio.link("/finetune"))
        page.get_by_label("Base model").fill(studio.model)
        table = "prompt,completion\n" + "".join(f"Say {number},It is {number}\n" for number in range(400))
        page.get_by_label("Training data").set_input_files(
            {"name": "a.csv", "mimeType": "text/csv", "buffer": table.encode()}
        )
        page.wait_for_function(_CAN_START)
        times_s = []
        for number in range(4, 9):
            times_s.append(_time_edit(page, "Learning rate", "learning_rate", number / 10_000))
            times_s.append(_time_edit(page, "Epochs", "epochs", number))
        page.get_by_role("button", name="Clear").click()
    return {"requote_s": max(times_s), "requote_median_s": median(times_s)}


def _time_edit(page: Any, label: str, setting: str, value: float) -> float:
    def is_new_quote(response: Any) -> bool:
        return "/studio/quotes?" in response.url and response.request.post_data_json.get(setting) == value

    start_s = time.perf_counter()
    with page.expect_response(is_new_quote):
        page.get_by_label(label, exact=True).fill(str(value))
    page.wait_for_function(_CAN_START)
    return time.perf_counter() - start_s
