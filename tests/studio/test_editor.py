"""The model editor in Chromium: by keyboard to a trained model, by mouse, and at a phone's width."""

import json
import runpy
import subprocess
import sys

import pytest
import torch
from playwright.sync_api import expect
from safetensors.torch import load

from cyxnode.prepare.graphs.operations import OPS
from cyxnode.prepare.readers.arrays import digits
from cyxnode.prepare.spec.graph_request import read_request
from support.gateway.browsers import assert_readable
from support.gateway.studio_world import start_quoted_run
from support.harness.patience import HANG_S
from support.processes.commands import until

pytestmark = pytest.mark.long
expect.set_options(timeout=1000 * HANG_S)


@pytest.fixture(autouse=True)
def empty_canvas(studio, page):
    page.goto(studio.link("/editor"))
    start_from(page, "Empty canvas")
    page.get_by_role("heading", name="Draw a model").wait_for()


def button(page, name):
    return page.get_by_role("button", name=name, exact=True)


def node(page, name):
    return page.locator(f".react-flow__node[data-id={name}]")


def start_from(page, template):
    button(page, "New").press("Enter")
    page.get_by_role("button", name=template).press("Enter")


def expect_shape(page, name, *sizes):
    node(page, name).wait_for()  # A node is hidden, and takes no keys, until it has been measured.
    expect(node(page, name).locator(".editor-shape")).to_have_text(" \N{MULTIPLICATION SIGN} ".join(map(str, sizes)))


def downloaded(page, name, folder):
    expect(button(page, name)).to_be_enabled()
    with page.expect_download() as download:
        button(page, name).press("Enter")
    path = folder / download.value.suggested_filename
    download.value.save_as(path)
    return path


def test_from_an_empty_canvas_to_a_trained_model_by_keyboard(studio, page, tmp_path):
    expect(page.get_by_role("listbox").get_by_role("option")).to_have_count(len(OPS))
    page.keyboard.press("/")
    page.keyboard.type("flat\ndense\nrelu\nconcat\nlinear\n")
    expect(node(page, "concat_1")).to_contain_text("Has only one input")
    expect_shape(page, "relu_1", 10)
    expect_shape(page, "concat_1", "?")
    node(page, "flatten_1").press("c")
    node(page, "concat_1").press("Enter")
    expect_shape(page, "concat_1", 74)
    node(page, "linear_1").press("e")
    for key in ("Tab", "Tab", "3", "2"):
        page.keyboard.press(key)
    expect_shape(page, "concat_1", 96)
    expect(page.locator(".editor-verdict")).to_have_text("3,050 parameters")

    button(page, "Train").press("Enter")
    page.keyboard.press("ArrowDown")
    page.get_by_text("1,797 small images").wait_for()
    page.get_by_label("Epochs", exact=True).fill("3")
    page.get_by_label("Learning rate", exact=True).fill("0.01")
    saved_job = read_request(downloaded(page, "Save", tmp_path))
    run_id = start_quoted_run(page)
    until(lambda: studio.http.get(f"/v1/runs/{run_id}").json()["finished_at"], "the run has ended")
    run = studio.http.get(f"/v1/runs/{run_id}").json()
    assert run["status"] == "succeeded", run["error"]
    assert saved_job.given().items() <= run["given"].items()
    expect(page.locator(".runs-state")).to_have_text("completed")

    page.goto(f"{studio.url}/#/editor")
    start_from(page, "Empty canvas")
    node(page, "concat_1").wait_for(state="detached")
    page.goto(f"{studio.url}/#/editor?from={run_id}")
    expect_shape(page, "concat_1", 96)
    expect(button(page, "PyTorch")).to_be_enabled()
    button(page, "PyTorch").press("Enter")
    model = runpy.run_path(str(downloaded(page, "Download model.py", tmp_path)))["Model"]()
    model.load_state_dict(load(studio.http.get(f"/v1/jobs/{run['jobs'][0]}/result").content))
    images, labels = (torch.tensor(digits().arrays[name]) for name in "xy")
    assert (model(images).argmax(1) == labels).float().mean() > 0.85


def test_from_a_raw_table_to_a_model_that_takes_raw_rows(studio, page, tmp_path):
    lines = [f"{row},{4000 + row % 2 * 900 + row},{'xyz'[row % 3]},{('light', 'heavy')[row % 2]}" for row in range(80)]
    (tmp_path / "birds.csv").write_text("\n".join(["id,grams,island,kind", *lines, "80,NA,,light", "81,4000,x,"]))
    button(page, "Start from your data").click()
    page.get_by_label("Epochs", exact=True).fill("10")
    page.get_by_label("Learning rate", exact=True).fill("0.01")
    page.get_by_role("region", name="Details").locator("input[type=file]").set_input_files(tmp_path / "birds.csv")
    expect(page.get_by_label("Role of kind")).to_have_value("class")
    expect(page.get_by_label("Column to predict").locator(":checked")).to_have_text("kind")
    page.get_by_text("Not used (identifier): 'id'.").wait_for()
    page.get_by_label("Role of island").select_option("Not used")
    expect(page.get_by_label("Leave out 1 row without a target")).to_be_checked()
    page.get_by_text("81 examples, with 1 column to learn from.").wait_for()
    expect_shape(page, "head", 2)
    job_file = downloaded(page, "Save", tmp_path)
    page.get_by_text(f"cyxnode submit train model.json --home {studio.home}").wait_for()
    run_id = start_quoted_run(page)
    page.set_viewport_size({"width": 390, "height": 700})
    expect(page.get_by_text("for guessing.")).to_be_in_viewport(ratio=1)
    page.get_by_label("grams", exact=True).fill("4950")
    button(page, "Predict").click()
    expect(page.get_by_role("table", name="Predictions")).to_contain_text("heavy")
    page.get_by_label("File to predict").set_input_files(tmp_path / "birds.csv")
    predictions = page.get_by_role("table", name="Predictions")
    expect(predictions.get_by_role("columnheader").first).to_have_text("id")
    expect(predictions.get_by_role("cell").first).to_have_text("0")

    code = runpy.run_path(str(downloaded(page, "PyTorch code", tmp_path)))
    predict = code["Predictor"](code["Model"](), load(studio.http.get(f"/v1/studio/runs/{run_id}/output").content))
    assert predict([{"grams": 4020}, {"grams": "4950"}]) == ["light", "heavy"]
    body = {"file": str(tmp_path / "birds.csv")}
    response = studio.http.post(f"/v1/studio/graphs/trained/{run_id}/predictions", json=body)
    assert response.json()["error"]["param"] == "file"
    assert studio.http.get(f"/v1/studio/graphs/trained/{run_id}").json()["preprocessing"]["target"]["name"] == "kind"

    command = [sys.executable, "-m", "cyxnode.cli.main", "submit"]
    for words in (("train", "--run-name", "birds"), ("predict", "--weights", "birds", "--output", "kinds.csv")):
        subprocess.run([*command, *words, job_file, "--home", studio.home], cwd=tmp_path, check=True, timeout=HANG_S)
    lines = (tmp_path / "kinds.csv").read_text().splitlines()
    assert [line.split(",")[0] for line in lines] == ["id", *map(str, range(82))]


def test_edits_by_mouse_survive_undo_a_reload_and_a_file(page, tmp_path):
    start_from(page, "Two branches")
    expect_shape(page, "join", 12, 8, 8)
    canvas = page.get_by_role("region", name="Canvas")
    page.get_by_role("option", name="Tanh").drag_to(canvas, target_position={"x": 70, "y": 30})
    expect(node(page, "tanh_1")).to_contain_text("Has no input")
    for source, target in (("input", node(page, "tanh_1")), ("tanh_1", node(page, "join").get_by_text("+"))):
        node(page, source).locator(".source").drag_to(target, steps=4)
    expect_shape(page, "join", 13, 8, 8)
    button(page, "Arrange the nodes").click()
    node(page, "join").click()
    button(page, "Move input 3 up").click()
    page.get_by_label("Name", exact=True).fill("constructor")
    page.keyboard.press("Enter")
    path = downloaded(page, "Save", tmp_path)
    text = path.read_text()
    inputs = {layer["id"]: layer["in"] for layer in json.loads(text)["model_definition"]["nodes"]}
    assert inputs["constructor"] == ["fine", "tanh_1", "coarse"]
    assert inputs["gelu"] == ["constructor"]

    node(page, "constructor").press("Delete")
    expect_shape(page, "gelu", 8, 8, 8)
    page.reload()
    button(page, "Undo").click()
    expect_shape(page, "gelu", 13, 8, 8)
    page.keyboard.press("Control+Shift+Z")
    expect_shape(page, "gelu", 8, 8, 8)

    (tmp_path / "bad.json").write_text(text.replace("GELU", "<b>LSTM</b>"))
    page.get_by_label("Model file").set_input_files(tmp_path / "bad.json")
    expect(page.locator(".editor-message")).to_contain_text("'<b>LSTM</b>' is not a supported operation")
    page.get_by_label("Model file").set_input_files(path)
    expect_shape(page, "gelu", 13, 8, 8)
    assert downloaded(page, "Save", tmp_path).read_text() == text


def test_a_graph_is_drawn_and_corrected_at_a_phones_width(page):
    page.set_viewport_size({"width": 390, "height": 844})
    page.emulate_media(color_scheme="dark")
    page.get_by_role("tab", name="Add").click()
    for name in ("Flatten", "Linear"):
        page.get_by_role("option", name=name).click()
    node(page, "linear_1").click()
    page.get_by_label("in_features").fill("63")
    expect(node(page, "linear_1")).to_contain_text("in_features is 63, and the input has 64")
    assert_readable(page)
    button(page, "Follow the input").click()
    expect(page.locator(".editor-verdict")).to_have_text("650 parameters")
    page.get_by_label("Input", exact=True).select_option("input")
    expect_shape(page, "linear_1", 1, 8, 10)
    expect(node(page, "flatten_1")).to_contain_text("never used")
