"""Drives the Fine-tune screen through a user's mistakes. Other tests take it on to a trained model."""

import json

import pytest

from support.gateway.browsers import assert_readable
from support.models.tiny_model import conversations
from support.processes.commands import until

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
    assert_readable(page)

    page.reload()
    page.get_by_label("Betas").fill("0.8, 0.9")
    drop(page, line)
    page.get_by_text("All checked, no errors").wait_for()
    page.get_by_role("button", name="Copy as command").click()
    command = f'cyxnode finetune {studio.model} "my chats.jsonl" --hold-out --learning-rate 0.0001 --betas "0.8,0.9"'
    assert page.get_by_role("dialog").locator("pre").inner_text() == f"{command} --home {studio.home}"


def test_the_last_of_several_dropped_files_counts_and_epochs_replace_a_step_limit(studio, page):
    page.goto(studio.link("/finetune"))
    page.get_by_role("button", name="All settings").click()
    page.locator("[name=max_steps]").fill("8")
    page.locator("[name=epochs]").fill("3")
    until(lambda: page.locator("[name=max_steps]").input_value() == "", "the step limit is gone")
    page.locator(".forms-drop").first.evaluate(
        """zone => {
            for (const name of ["a", "b", "c", "d", "last"]) {
                const dataTransfer = new DataTransfer();
                dataTransfer.items.add(new File(['{"text": "a"}'], `${name}.jsonl`));
                zone.dispatchEvent(new DragEvent("drop", {dataTransfer, bubbles: true, cancelable: true}));
            }
        }"""
    )
    page.locator(".forms-drop").first.get_by_text("last.jsonl", exact=True).wait_for()


def test_a_table_gets_guessed_roles_that_can_be_changed_and_bad_rows_can_be_left_out(studio, page):
    table = f"No;Ticket;Our reply;{MARKUP}\n1;Where?;In the café;shop\n2;When?;Now;\n3;Why?;So;\n".encode("cp1252")
    page.goto(studio.link("/finetune"))
    page.get_by_label("Base model").fill(studio.model)
    page.get_by_label("Epochs").fill("-1")  # An invalid setting spares the test the capture for a quote.
    page.locator("input[type=file]").first.set_input_files({"name": "a.csv", "mimeType": "text/csv", "buffer": table})
    page.locator(".finetune-sample mark", has_text="In the caf").wait_for()
    page.get_by_label(f"Role of {MARKUP}").select_option("answer")
    page.get_by_text("In line 3, line 4.").wait_for()
    page.get_by_role("button", name="Leave out these rows").click()
    page.get_by_text("2 rows left out").wait_for()
    page.locator(".finetune-sample mark", has_text="shop").wait_for()
    assert [role.input_value() for role in page.get_by_label("Role of").all()] == ["", "prompt", "", "answer"]


def test_a_duplicated_run_replaces_the_form_until_that_is_undone(studio, page):
    data = studio.http.post("/v1/studio/example").json()["id"]
    settings = {"model": "me/missing", "data": data, "run_name": "original", "seed": 5}
    run = studio.http.post("/v1/runs", json=settings).json()["id"]
    studio.http.post(f"/v1/runs/{run}/cancel")
    page.goto(studio.link("/finetune"))
    page.get_by_label("Epochs").fill("7")
    page.evaluate("hash => location.hash = hash", f"/finetune?from={run}")
    page.get_by_text("Copied from original").wait_for()
    assert [page.get_by_label(name).input_value() for name in ("Base model", "Seed", "Epochs")] == [
        "me/missing",
        "5",
        "",
    ]
    page.get_by_role("button", name="Undo").click()
    page.get_by_text("Drop a file here").wait_for()
    assert page.get_by_label("Epochs").input_value() == "7"


def test_a_preview_that_replaces_an_unfinished_one_shows_only_its_own_file(studio):
    def report_of(file_id):
        state = studio.http.post("/v1/studio/previews", json={"model": studio.model, "data": file_id}).json()
        assert state["status"] != "failed", state
        return state.get("report")

    large, small = (
        studio.http.post("/v1/files", data={"purpose": "fine-tune"}, files={"file": conversations(count)}).json()["id"]
        for count in (20_000, 3)
    )
    until(lambda: report_of(large), "the first examples are shown")
    assert until(lambda: report_of(small), "the other file is shown")["examples"] <= 3
