"""A table reaches the screen that suits it from wherever it is dropped, and its user can overrule that."""

from io import BytesIO
from zipfile import ZipFile

import pytest
from PIL import Image
from playwright.sync_api import expect

from support.gateway.browsers import assert_readable
from support.harness.patience import HANG_S

pytestmark = pytest.mark.long
expect.set_options(timeout=1000 * HANG_S)
HOUSES = "street,rooms,price\n" + "".join(
    f"{('paved', 'gravel')[n % 2]},{2 + n % 5},{900 + n * n}\n" for n in range(40)
)
ANSWERS = "question,answer\n" + "".join(f"When does shop {n} open?,It opens at {7 + n % 3}.\n" for n in range(40))
_TRANSFER = """([name, bytes]) => {
    const transfer = new DataTransfer();
    transfer.items.add(new File([new Uint8Array(bytes)], name));
    return transfer;
}"""


@pytest.fixture(autouse=True)
def _empty_drafts(studio):
    for name in ("finetune", "editor"):
        studio.http.delete(f"/v1/studio/drafts/{name}")
    yield
    for name in ("finetune", "editor"):
        studio.http.delete(f"/v1/studio/drafts/{name}")


def drop(target, name, content):
    content = content.encode() if isinstance(content, str) else content
    target.dispatch_event("drop", {"dataTransfer": target.page.evaluate_handle(_TRANSFER, [name, list(content)])})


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
    lines = "".join(f"{2 * n};{n % 7}.250;{900 + n * n}\n" for n in range(40))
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


def test_chosen_roles_stay_when_the_file_is_read_again(studio, page):
    page.goto(studio.link("/editor"))
    drop(page.get_by_role("region", name="Canvas"), "houses.csv", HOUSES)
    page.get_by_label("Column to predict").select_option("street")
    page.get_by_label("Role of rooms").select_option("Category")
    page.get_by_text("The model predicts street").wait_for()
    page.get_by_text("How the file is read", exact=True).click()
    page.get_by_label("Data rows").fill("2-31")
    page.get_by_role("button", name="Read again").click()
    page.get_by_text("30 examples, with 2 columns to learn from. The model predicts street").wait_for()
    expect(page.get_by_label("Role of rooms")).to_have_value("category")

    page.get_by_label("Data columns").fill("A-B")
    page.get_by_role("button", name="Read again").click()
    page.get_by_text("30 examples, with 1 column to learn from. The model predicts street").wait_for()

    page.get_by_role("button", name="Fine-tune with this file").click()
    page.get_by_label("Epochs").fill("-1")
    page.get_by_label("Base model").fill(studio.model)
    page.get_by_text("All checked, no errors").wait_for()
    page.get_by_label("Role of street").select_option("Answer")
    page.get_by_label("Role of rooms").select_option("Prompt")
    page.get_by_label("Data rows").fill("2-21")
    with page.expect_response(
        lambda response: "2-21" in (response.request.post_data or "") and "previews" in response.url
    ):
        page.get_by_role("button", name="Read again").click()
    page.get_by_text("All checked, no errors").wait_for()
    expect(page.get_by_label("Role of street")).to_have_value("answer")


def test_the_choice_between_two_readings_is_made_on_the_page(studio, page):
    lines = "".join(f'"1,{659 + 7 * n}",{n % 7},{"NA" if n == 3 else ("yes", "no")[n % 2]}\n' for n in range(40))
    page.goto(studio.link("/editor"))
    drop(page.get_by_role("region", name="Canvas"), "fuel.csv", f"litre,pumps,open\n{lines}")
    page.get_by_text("Numbers and dates “de”").wait_for()
    page.get_by_label("Numbers and dates").select_option("de")
    page.get_by_role("button", name="Read again").click()
    page.get_by_text("'NA' is a class, or").wait_for()
    page.get_by_label("In the column to predict, NA is").select_option("A missing value")
    page.get_by_text("39 examples, with 2 columns to learn from. The model predicts open in 2 classes").wait_for()
    page.get_by_label("In the column to predict, NA is").select_option("A class")
    page.get_by_text("40 examples, with 2 columns to learn from. The model predicts open in 3 classes").wait_for()


def test_images_get_a_graph_for_images_wherever_they_are_dropped(studio, page):
    archive = BytesIO()
    with ZipFile(archive, "w") as file:
        for number in range(12):
            with file.open(f"{('cat', 'dog')[number % 2]}/{number}.png", "w") as member:
                Image.new("RGB", (16, 16), (20 * number, 9, 90)).save(member, "PNG")
    page.goto(studio.link("/runs"))
    drop(page.get_by_role("heading", name="Runs", exact=True), "pets.zip", archive.getvalue())
    canvas = page.get_by_role("region", name="Canvas")
    expect(canvas).to_contain_text("Conv2d")
    drop(canvas, "houses.csv", HOUSES)
    page.get_by_text("40 examples, with 2 columns").wait_for()
    expect(canvas).not_to_contain_text("Conv2d")
    drop(canvas, "pets.zip", archive.getvalue())
    expect(canvas).to_contain_text("Conv2d")
