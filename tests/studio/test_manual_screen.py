"""The manual inside the studio."""

import pytest

from support.gateway.browsers import assert_readable

pytestmark = pytest.mark.long


def test_the_manual_opens_and_its_links_lead_to_its_other_pages(studio, page):
    page.goto(studio.link("/runs"))
    page.get_by_role("button", name="Manual").click()
    link = page.locator("article a[href^='#/manual/reference/']").first
    path = link.get_attribute("href").removeprefix("#/manual/").partition("?")[0]
    link.click()
    title = studio.http.get("/v1/studio/manual").json()["titles"][path]
    page.get_by_role("heading", name=title, exact=True).wait_for()
    page.set_viewport_size({"width": 390, "height": 800})
    assert_readable(page)
    assert studio.http.get("/v1/studio/manual", params={"page": "../README.md"}).status_code == 404
