"""A table reaches the screen that suits it from wherever it is dropped, and its user can overrule that."""

import pytest
from playwright.sync_api import expect

from support.gateway.browsers import assert_readable
from support.harness.patience import HANG_S

pytestmark = pytest.mark.long
expect.set_options(timeout=1000 * HANG_S)
HOUSES = "street,rooms,price\n" + "".join(
    f"{('paved', 'gravel')[n % 2]},{2 + n % 5},{900 + n * n}\n" for n in range(40)
)
ANSWERS = "question,answer\n" + "".join(f"When does shop {n} open?,It opens at {7 + n % 3}.\n" for n in range(40))
_TRANSFER = """([name, text]) => {
    const transfer = new DataTransfer();
    transfer.items.add(new File([text], name));
    return transfer;
}"""


@pytest.fixture(autouse=True)
def _empty_drafts(studio):
    for name in ("finetune", "editor"):
        studio.http.delete(f"/v1/studio/drafts/{name}")
    yield
    for name in ("finetune", "editor"):
        studio.http.delete(f"/v1/studio/drafts/{name}")


def drop(target, name, text):
    target.dispatch_event("drop", {"dataTransfer": target.page.evaluate_handle(_TRANSFER, [name, text])})


def test_a_table_of_values_goes_to_the_editor_and_back_with_one_upload(studio, page):
    page.set_viewport_size({"width": 390, "height": 800})
    page.goto(studio.link("/"))
    drop(page.locator(".forms-drop"), "prices.csv", HOUSES)
    page.get_by_text("40 examples, with 2 columns to learn from.").wait_for()
    assert page.url.endswith("#/editor")
    expect(page.locator(".forms-drop")).to_contain_text("prices.csv")
    assert_readable(page)

    page.get_by_role("button", name="Fine-tune instead").click()
    page.get_by_label("Epochs").fill("-1")  # An invalid setting spares the test the capture for a quote.
    page.get_by_label("Base model").fill(studio.model)
    page.get_by_text("All checked, no errors").wait_for()
    page.get_by_text("This table holds numbers and categories.").wait_for()
    page.get_by_role("button", name="Open in the model editor").click()
    expect(page.get_by_label("Role of price")).to_have_value("number")
    assert [file["filename"] for file in studio.http.get("/v1/files").json()["data"]].count("prices.csv") == 1


def test_a_file_can_be_dropped_beside_every_zone(studio, page):
    page.goto(studio.link("/runs"))
    drop(page.get_by_role("heading", name="Runs", exact=True), "friends.invite", "secret")
    page.get_by_text("Drop a table, chats or texts").wait_for()
    drop(page.get_by_role("heading", name="Runs", exact=True), "houses.csv", HOUSES)
    expect(page.get_by_label("Role of price")).to_have_value("number")
    assert "friends.invite" not in studio.http.get("/v1/files").text

    drop(page.get_by_role("region", name="Canvas"), "answers.csv", ANSWERS)
    page.get_by_text("This table holds texts").wait_for()
    page.get_by_role("button", name="Fine-tune with this file").click()
    page.get_by_role("heading", name="Fine-tune").wait_for()
    expect(page.locator(".forms-drop").first).to_contain_text("answers.csv")


def test_the_guesses_about_a_table_in_a_text_file_can_be_overruled(studio, page):
    lines = "".join(f"{n};{n % 7}.250;{900 + n * n}\n" for n in range(40))
    page.goto(studio.link("/runs"))
    drop(page.get_by_role("heading", name="Runs", exact=True), "export.data", f"age;area;price\n{lines}")
    page.get_by_text("40 examples, with 2 columns").wait_for()
    page.get_by_text("How the file is read").click()
    page.get_by_label("Data rows").fill("2 - 31")
    page.get_by_label("Data columns").fill("B-C")
    page.get_by_label("Separator").select_option("Semicolon")
    page.get_by_role("button", name="Read again").click()
    page.get_by_text("30 examples, with 1 column to learn from.").wait_for()
    expect(page.get_by_label("Data rows")).to_have_value("2-31")
    expect(page.locator(".forms-drop")).to_contain_text("export.data")


def test_a_key_learns_the_kind_of_its_own_uploads(studio):
    for text, kind in ((HOUSES, "values"), (ANSWERS, "texts"), ("", "unclear")):
        file = studio.http.post("/v1/files", data={"purpose": "training"}, files={"file": ("kind.csv", text + "\n")})
        assert studio.http.get(f"/v1/studio/files/{file.json()['id']}/kind").json() == {"kind": kind}
    assert studio.http.get("/v1/studio/files/digits/kind").status_code == 404
