"""Takes the pictures of the studio's five screens, as `docs/pictures/studio-SCREEN.png`.

It starts `cyxnode studio --local` in a temporary home, and drives Chromium through the README's fine-tune and a chat
with the result. It needs Chromium, the test dependencies, and the extras `finetune` and `llama`.
"""

from __future__ import annotations

import argparse
import json
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from playwright.sync_api import Locator, Page, sync_playwright

ROOT = Path(__file__).resolve().parent.parent
CYXNODE = Path(sys.executable).with_name("cyxnode")
MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"
QUESTIONS = ("What is the capital of Velmoria?", "What is the longest river of Velmoria?")
STEP_TIMEOUT_MS = 600_000
TRAINING_TIMEOUT_MS = 3_600_000
REDRAW_MS = 1_000


@contextmanager
def local_studio() -> Iterator[str]:
    """Run a studio with its own network, and yield the address that signs in."""
    with tempfile.TemporaryDirectory() as home:
        options = ("--local", "--home", home, "--port", "0", "--json", "--until-stdin-closes")
        with subprocess.Popen([CYXNODE, "studio", *options], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
            if process.stdout is None or not (line := process.stdout.readline()):
                sys.exit("the studio did not start")
            ready = json.loads(line)
            yield f"{ready['url']}/#key={Path(ready['key_file']).read_text().strip()}"


def button(page: Page, name: str) -> Locator:
    return page.get_by_role("button", name=name, exact=True)


def open_screen(page: Page, name: str) -> None:
    page.get_by_role("navigation").get_by_role("link", name=name).click()


def fill_in_finetune(page: Page, model: str) -> None:
    open_screen(page, "Fine-tune")
    page.get_by_label("Base model", exact=True).and_(page.locator("input")).fill(model)
    page.get_by_label("Run name", exact=True).fill("velmoria")
    page.locator("input[type=file]").first.set_input_files(ROOT / "examples" / "chats.jsonl")
    page.wait_for_selector(".finetune-trained")
    button(page, "Start training").click(trial=True)  # This waits for the quote.


def train(page: Page) -> None:
    button(page, "Start training").click()
    page.wait_for_url("**/#/runs/*")
    state = page.locator(".runs-state", has_text=re.compile("completed|failed|cancelled|unsold")).first
    if "completed" not in state.inner_text(timeout=TRAINING_TIMEOUT_MS):
        sys.exit(f"the fine-tune did not complete:\n{page.inner_text('main')}")
    page.wait_for_selector("figure.chart canvas")


def chat(page: Page) -> None:
    page.get_by_role("main").get_by_role("link", name="Chat", exact=True).first.click()
    button(page, "Settings").click()
    page.get_by_label("Temperature").fill("0")
    page.get_by_label("Maximum tokens").fill("100")
    button(page, "Done").click()
    for index, question in enumerate(QUESTIONS):
        page.get_by_label("Message").fill(question)
        button(page, "Send").click()
        page.locator(".chat-exchange").nth(index).wait_for()
        button(page, "Ask again").wait_for()
    if page.locator(".chat-reply:not([data-state=complete], [data-state=length])").count():
        sys.exit(f"a model did not answer:\n{page.inner_text('main')}")


def draw_model(page: Page) -> None:
    open_screen(page, "Model editor")
    button(page, "New").click()
    page.get_by_role("dialog").get_by_role("button", name="Two branches").click()
    page.wait_for_selector(".editor-verdict:has-text('parameters')")


def save(page: Page, folder: Path, screen: str) -> None:
    """Save the top of the screen without focus rings and hover effects. The Fine-tune screen is also saved in dark."""
    page.mouse.move(0, 0)
    page.evaluate("document.activeElement.blur(); document.querySelector('main').scrollTo(0, 0)")
    for suffix in ("-dark", "") if screen == "finetune" else ("",):
        page.emulate_media(color_scheme="dark" if suffix else "light")
        page.wait_for_timeout(REDRAW_MS)
        path = folder / f"studio-{screen}{suffix}.png"
        page.screenshot(path=path)
        print(path, flush=True)


def take_pictures(page: Page, model: str, folder: Path) -> None:
    draw_model(page)
    save(page, folder, "editor")
    fill_in_finetune(page, model)
    save(page, folder, "finetune")
    train(page)
    save(page, folder, "runs")
    chat(page)
    save(page, folder, "chat")
    open_screen(page, "Group")
    page.wait_for_selector(".group-providers")
    save(page, folder, "group")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--model", default=MODEL, help="the base model (default: %(default)s)")
    parser.add_argument("--output", type=Path, default=ROOT / "docs" / "pictures", help="the folder for the pictures")
    arguments = parser.parse_args()
    browsers = map(shutil.which, ("chromium", "google-chrome", "chromium-headless-shell"))
    chromium = next(filter(None, browsers), None) or sys.exit("install Chromium first")
    with (
        local_studio() as url,
        sync_playwright() as driver,
        driver.chromium.launch(executable_path=chromium) as browser,
    ):
        page = browser.new_page(
            viewport={"width": 1440, "height": 900}, device_scale_factor=1.25, reduced_motion="reduce"
        )
        page.set_default_timeout(STEP_TIMEOUT_MS)
        page.goto(url)
        take_pictures(page, arguments.model, arguments.output)


if __name__ == "__main__":
    main()
