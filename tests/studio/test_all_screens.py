"""What every screen must do: work by keyboard, in both themes, on a phone, when it is empty, and offline."""

import re

import pytest

from cyxnode.gateway.auth.keys import Keys
from cyxnode.gateway.cli.gateway.keys import FOLDER
from support.gateway.browsers import FAINT_TEXTS, FITS_WIDTH
from support.processes.commands import until

pytestmark = pytest.mark.long
# What each screen tells a key that has done nothing yet.
SCREENS = {
    "Fine-tune": "Drop a file here",
    "Runs": "No runs yet",
    "Chat": "No model to chat with yet|Start a chat|One prompt, side by side",  # Other tests may offer models.
    "Model editor": "Draw a model",
    "Group": "The controls need the owner key",
}
TAB_STOPS_MAX = 200
CONTROLS = """[...document.querySelectorAll("main :is(a[href], button, input, select, textarea, summary)")]
  .filter((control) => control.checkVisibility({visibilityProperty: true}) && !control.matches(":disabled"))
  .filter((control) => control.tabIndex >= 0)"""
UNNAMED_CONTROLS = f"""() => {CONTROLS}
  .filter((control) => !(control.ariaLabel || control.title || control.labels?.length || control.innerText.trim()))
  .map((control) => control.outerHTML)"""
WATCH_FOCUS = f"""() => {{
  window.unreached = new Set({CONTROLS});
  for (const control of unreached) control.addEventListener("focus", () => unreached.delete(control));
  document.querySelector("main").focus();
}}"""
UNREACHED_CONTROLS = f"() => {CONTROLS}.filter((control) => unreached.has(control)).map((control) => control.outerHTML)"


def open_screen(page, name):
    page.get_by_role("navigation", name="Screens").get_by_role("link", name=name).press("Enter")
    page.get_by_role("heading", name=name, level=1).wait_for()
    page.wait_for_function("() => !document.querySelector('.ui-loading')")


def check_look(page, name):
    for theme, width in (("dark", 390), ("light", 390), ("dark", 1360), ("light", 1360)):
        page.emulate_media(color_scheme=theme)
        page.set_viewport_size({"width": width, "height": 800})
        page.wait_for_selector(f"html[data-theme={theme}]")
        # Charts and the canvas follow a new size one frame later.
        until(lambda: page.evaluate(FITS_WIDTH), f"{name} fits {width} pixels")
        assert page.evaluate(FAINT_TEXTS) == [], (name, theme)
        assert page.evaluate(UNNAMED_CONTROLS) == [], (name, width)


def check_keyboard(page, name):
    page.evaluate(WATCH_FOCUS)
    for _ in range(TAB_STOPS_MAX):
        if not page.evaluate(UNREACHED_CONTROLS):
            break
        page.keyboard.press("Tab")
    assert page.evaluate(UNREACHED_CONTROLS) == [], name


def test_every_screen_for_a_new_key_and_offline(studio, page):
    key = Keys(studio.home / "requester" / FOLDER).add("newcomer")
    page.goto(f"{studio.url}/#{key}")
    for name, hint in SCREENS.items():
        open_screen(page, name)
        page.get_by_text(re.compile(hint)).first.wait_for()
        check_look(page, name)
        check_keyboard(page, name)

    page.context.set_offline(True)
    for name in SCREENS:
        open_screen(page, name)
        page.get_by_text("What you see is as of").wait_for()
        check_look(page, name)
    page.context.set_offline(False)
    page.get_by_text("What you see is as of").wait_for(state="detached")
