"""Drives the Fine-tune screen through a user's mistakes. Other tests take it on to a trained model."""

import json

import pytest

from browsers import FAINT_TEXTS, FITS_WIDTH

pytestmark = pytest.mark.long
MARKUP = "<img src=x>"
DROPPED_FILE = """text => {
    const transfer = new DataTransfer();
    transfer.items.add(new File([text], "my chats.jsonl"));
    return transfer;
}"""


@pytest.fixture(autouse=True)
def _empty_form(studio):
    studio.http.delete("/v1/studio/drafts/finetune")
    yield
    studio.http.delete("/v1/studio/drafts/finetune")


def drop(page, text):
    page.locator(".forms-drop").first.dispatch_event("drop", {"dataTransfer": page.evaluate_handle(DROPPED_FILE, text)})


def test_errors_are_shown_at_their_lines_and_fields_and_a_reload_loses_nothing(studio, page):
    line = json.dumps({"prompt": "Say it", "completion": MARKUP}) + "\n"
    page.goto(studio.link("/finetune"))
    page.get_by_label("Base model").fill(studio.model)
    drop(page, line + "{oops\n" + line + '{"messages": 3}\n')
    page.get_by_text("2 errors to correct").wait_for()
    assert page.locator(".finetune-problems strong").all_inner_texts() == ["Line 2", "Line 4"]
    trained_text = page.locator(".finetune-sample mark").inner_text()
    assert MARKUP in trained_text and "Say it" not in trained_text
    assert page.get_by_role("button", name="Start training").is_disabled()

    page.get_by_label("Learning rate", exact=True).press_sequentially("1e-4")
    page.get_by_role("button", name="All settings").click()
    page.get_by_label("Find a setting").fill("adam_beta1")
    page.get_by_label("Betas").fill("0.8, 7")
    page.locator("[name=betas][aria-invalid=true]").wait_for()
    page.set_viewport_size({"width": 390, "height": 800})
    assert page.evaluate(FITS_WIDTH)
    assert page.evaluate(FAINT_TEXTS) == []

    page.reload()
    page.get_by_label("Betas").fill("0.8, 0.9")
    drop(page, line)
    page.get_by_role("button", name="Copy as command").click()
    command = f'cyxnode finetune {studio.model} "my chats.jsonl" --learning-rate 0.0001 --betas "0.8,0.9"'
    assert page.get_by_role("dialog").locator("pre").inner_text() == command
