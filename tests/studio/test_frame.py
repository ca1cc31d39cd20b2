"""Sign-in, drafts and the connection state, on a studio that has joined no network."""

import pytest

from cyxnode.gateway.auth.keys import Keys
from cyxnode.gateway.cli.gateway.keys import FOLDER
from cyxnode.gateway.limits import DRAFTS_MAX
from support.gateway.browsers import FAINT_TEXTS, strict_page
from support.gateway.studio_world import Studio
from support.processes.commands import until

pytestmark = pytest.mark.long
DRAFT = "/v1/studio/drafts/finetune"


@pytest.fixture(scope="module")
def lone_studio(tmp_path_factory):
    with Studio(tmp_path_factory.mktemp("lone")) as studio:
        yield studio


def run_name(page):
    return page.get_by_label("Run name")


def wait_until_stored(studio, text):
    until(lambda: text in studio.http.get(DRAFT).text, f"the draft contains {text}")


def reopen(page, url):
    context = page.context
    page.close()
    new_page = context.new_page()
    new_page.goto(url)
    return new_page


def sign_in(page, key):
    page.get_by_label("API key").fill(key)
    page.keyboard.press("Enter")


def test_signing_in_and_out(lone_studio, page):
    keys = Keys(lone_studio.home / "requester" / FOLDER)
    response = page.goto(lone_studio.url)
    assert "default-src 'none'" in response.headers["content-security-policy"]
    assert "unsafe" not in response.headers["content-security-policy"]
    sign_in(page, "cyx-wrong")
    page.get_by_text("This key is not valid").wait_for()
    assert page.evaluate(FAINT_TEXTS) == []

    sign_in(page, keys.add("guest"))
    page.get_by_text("guest", exact=True).wait_for()
    run_name(page).fill("private")
    keys.remove("guest")
    page.get_by_text("This key is not valid").wait_for()

    page.goto(f"{lone_studio.url}/#{lone_studio.key}")
    page.get_by_role("button", name="Try it here").wait_for()
    assert page.evaluate(FAINT_TEXTS) == []
    page.get_by_label("Invite", exact=True).fill("Hello")
    page.get_by_text("is not a cyxnode invite").wait_for()
    page.get_by_role("link", name="Fine-tune").click()
    assert run_name(page).input_value() != "private"
    assert lone_studio.key not in page.evaluate("() => location.href")
    page.get_by_role("button", name="Use the dark theme").click()

    page = reopen(page, lone_studio.url)
    page.get_by_role("button", name="Use the light theme").wait_for()
    page.get_by_role("button", name="Sign out").press("Enter")
    page.get_by_role("dialog").press("Escape")
    page.locator("[aria-label='Sign out']:focus").press("Enter")
    with page.expect_event("load"):
        page.get_by_role("dialog").get_by_role("button", name="Sign out").click()
    page.get_by_label("API key").wait_for()
    assert lone_studio.key not in page.evaluate("() => JSON.stringify(localStorage)")


def test_a_draft_outlives_the_tab_and_the_studio(lone_studio, page):
    page.goto(lone_studio.link("/finetune"))
    run_name(page).fill("last-keystroke")
    page = reopen(page, f"{lone_studio.url}/#/finetune")
    assert run_name(page).input_value() == "last-keystroke"
    page.get_by_text("Choose where your models train", exact=True).first.wait_for()
    assert page.locator(".app-connection").inner_text() == "Not set up"

    lone_studio.stop()
    try:
        page.get_by_text("What you see is as of").wait_for()
        assert page.locator(".app-connection").inner_text() == "Offline"
        run_name(page).fill("while-stopped")
        page.get_by_text("Kept in this browser", exact=True).wait_for()
        page = reopen(page, "about:blank")
    finally:
        lone_studio.start()
    page.goto(f"{lone_studio.url}/#/finetune")
    assert run_name(page).input_value() == "while-stopped"
    wait_until_stored(lone_studio, "while-stopped")

    page.context.set_offline(True)
    run_name(page).fill("while-offline")
    page.get_by_text("Kept in this browser", exact=True).wait_for()
    page.context.set_offline(False)
    wait_until_stored(lone_studio, "while-offline")

    page.context.set_offline(True)
    run_name(page).fill("earlier-edit")
    with strict_page(page.context.browser) as other_device:
        other_device.goto(lone_studio.link("/finetune"))
        assert run_name(other_device).input_value() == "while-offline"
        run_name(other_device).fill("later-edit")
        wait_until_stored(lone_studio, "later-edit")
    page.context.set_offline(False)
    until(lambda: run_name(page).input_value() == "later-edit", "the later edit has won")


def test_a_refused_draft_is_reported_and_a_broken_one_can_be_discarded(lone_studio, page):
    lone_studio.http.delete(DRAFT)
    lone_studio.http.put(DRAFT, json={"value": None, "edited_at_ms": 1})
    with pytest.raises(AssertionError, match="TypeError"), strict_page(page.context.browser) as broken_page:
        broken_page.goto(lone_studio.link("/finetune"))
        broken_page.get_by_role("button", name="Discard the draft").click()
        broken_page.get_by_role("button", name="Discard", exact=True).click()
        run_name(broken_page).wait_for()

    keys = Keys(lone_studio.home / "requester" / FOLDER)
    key = keys.add("full")
    folder = keys.folder_of(keys.authenticate(key)) / "drafts"
    folder.mkdir(parents=True)
    for number in range(DRAFTS_MAX):
        (folder / f"draft-{number}.json").touch()
    page.goto(f"{lone_studio.url}/#{key}")
    run_name(page).fill("refused")
    page.get_by_text(f"already has {DRAFTS_MAX} drafts").wait_for()
    page.reload()
    assert run_name(page).input_value() == "refused"
