"""A real browser for the tests of the studio."""

import os
import re
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from urllib.parse import urlsplit

import pytest

from support.harness.patience import HANG_S
from support.processes.commands import until

_CONTRASTS = """() => {
  const canvas = new OffscreenCanvas(1, 1).getContext("2d", {willReadFrequently: true});
  const luminance = (layers) => {
    for (const colour of layers) {
      canvas.fillStyle = colour;
      canvas.fillRect(0, 0, 1, 1);
    }
    const [r, g, b] = [...canvas.getImageData(0, 0, 1, 1).data].map((value) => value / 255)
      .map((value) => value <= 0.04045 ? value / 12.92 : ((value + 0.055) / 1.055) ** 2.4);
    return 0.2126 * r + 0.7152 * g + 0.0722 * b;
  };
  const backgrounds = (element) =>
    element ? [...backgrounds(element.parentElement), getComputedStyle(element).backgroundColor] : ["white"];
  const hasText = (element) => [...element.childNodes].some((node) => node instanceof Text && node.data.trim());
  return [...document.querySelectorAll("body *")].filter((element) => hasText(element) && element.checkVisibility())
    .map((element) => {
      const colour = getComputedStyle(element)[element instanceof SVGElement ? "fill" : "color"];
      const layers = backgrounds(element);
      const [low, high] = [luminance([...layers, colour]), luminance(layers)].sort((a, b) => a - b);
      return [(high + 0.05) / (low + 0.05), element.textContent.slice(0, 40)];
    });
}"""
CONTRAST = f"() => Math.min(...({_CONTRASTS})().map(([contrast]) => contrast))"
"""The least contrast between a text and what is behind it."""
FAINT_TEXTS = f"() => ({_CONTRASTS})().filter(([contrast]) => contrast < 4.5)"
FITS_WIDTH = "() => [...document.querySelectorAll('html, main')].every((box) => box.scrollWidth <= box.clientWidth)"
"""Whether the page needs no horizontal scrolling. A screen scrolls inside `main`."""
_REPORT_VIOLATIONS = """addEventListener("securitypolicyviolation",
  (event) => console.error(`${event.violatedDirective} blocked ${event.blockedURI}`))"""
# BROWSER_DELAY_MS=1000 delays each request and response by up to that time, which shows where a test fails to wait.
_DELAY_REQUESTS = """{
  const pause = () => new Promise((resolve) => setTimeout(resolve, %d * Math.random()));
  const plainFetch = fetch;
  window.fetch = (url, options) =>
    options?.keepalive ? plainFetch(url, options) : pause().then(() => plainFetch(url, options)).finally(pause);
}"""
# Chromium logs each refusal and each broken connection. The app handles both, and tests cause them on purpose.
_HANDLED_FAILURE = re.compile(r"Failed to load resource: (net::ERR_|.* status of (4\d\d|503))")


@contextmanager
def strict_page(browser: Any, **options: Any) -> Iterator[Any]:
    """Open a page in a new context, and fail on exceptions, console errors, policy violations and foreign requests."""
    problems = list[str]()
    visited_hosts = set[str]()

    def check_message(message: Any) -> None:
        if message.type == "error" and not _HANDLED_FAILURE.match(message.text):
            problems.append(f"{message.text} at {message.location['url']}")

    def check_request(request: Any) -> None:
        url = urlsplit(request.url)
        if request.is_navigation_request() and url.hostname in ("127.0.0.1", "localhost"):
            visited_hosts.add(url.netloc)
        elif url.scheme not in ("blob", "data") and url.netloc not in visited_hosts:
            problems.append(f"foreign request for {request.url}")

    defaults = {"viewport": {"width": 1360, "height": 860}, "reduced_motion": "reduce"}
    with browser.new_context(**defaults | options) as context:
        context.set_default_timeout(1000 * HANG_S)
        context.add_init_script(_REPORT_VIOLATIONS)
        if delay_ms := int(os.environ.get("BROWSER_DELAY_MS", "0")):
            context.add_init_script(_DELAY_REQUESTS % delay_ms)
        context.on("console", check_message)
        context.on("request", check_request)
        context.on("weberror", lambda error: problems.append(str(error.error)))
        yield context.new_page()
    assert not problems, problems


def assert_readable(page: Any) -> None:
    """Check the width and the contrast. Charts follow a new window size one frame later, so this waits for them."""
    until(lambda: page.evaluate(FITS_WIDTH), "the page fits its window")
    assert page.evaluate(FAINT_TEXTS) == []


@contextmanager
def open_browser() -> Iterator[Any]:
    """Chromium as it is on this machine: none is downloaded. Its headless shell starts several times faster."""
    from playwright.sync_api import sync_playwright

    path = shutil.which("chromium-headless-shell") or shutil.which("chromium") or shutil.which("google-chrome")
    if path is None:
        pytest.skip("NO BROWSER HERE: install chromium-headless-shell or chromium")
    quiet = ["--disable-quic", "--disable-background-networking", "--disable-component-update", "--disable-sync"]
    options: dict[str, Any] = {"executable_path": path, "args": quiet, "chromium_sandbox": os.geteuid() != 0}
    with sync_playwright() as driver, driver.chromium.launch(**options) as opened:
        yield opened
