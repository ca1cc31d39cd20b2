"""Drives the Runs screen in Chromium: long and live curves, and a job from the command line up to its export."""

import json
import tarfile
from zipfile import ZipFile

import pytest

from cyxnode.client.record.scores import RunScore, add_score
from support.gateway.browsers import FAINT_TEXTS, FITS_WIDTH
from support.gateway.long_runs import PEAKS, SPIKE_STEP, STEPS, is_spike_visible, recorded_runs
from support.hubs.hub_server import use_hub
from support.models.tiny_model import conversations
from support.processes.commands import in_process, job_file, until

pytestmark = pytest.mark.long
MARKUP = "<img src=x onerror=alert(1)>"


def button(page, name):
    return page.get_by_role("button", name=name, exact=True)


def downloaded(page, control):
    with page.expect_download() as download:
        control.click()
    return download.value.path()


def test_five_long_runs_are_compared_and_a_short_spike_stays_visible(studio, page):
    with recorded_runs(studio) as runs:
        page.goto(runs.link("/runs"))
        page.get_by_text("No runs yet").wait_for()
        runs.add_five(report_steps=500)
        for index in range(5):
            page.get_by_label(f"Compare long-{index}").check()
        page.get_by_role("link", name="Compare 5").click()
        page.get_by_role("figure", name="Learning rate").get_by_role("listitem").nth(4).wait_for()
        until(lambda: is_spike_visible(page), "the spike is drawn")
        cells = page.get_by_role("table", name="Setting").get_by_role("cell")
        assert cells.all_inner_texts() == ["rank", "4", "8", "16", "32", "64"]

        chart = page.get_by_role("figure", name="Loss", exact=True)
        picture = "(chart) => chart.querySelector('canvas')?.toDataURL()"
        unsmoothed = chart.evaluate(picture)
        page.get_by_role("slider", name="Smoothing").press("End")
        until(lambda: chart.evaluate(picture) != unsmoothed and is_spike_visible(page), "smoothing keeps the spike")

        area = chart.locator(".u-over")
        width = area.bounding_box()["width"]
        start, end = ({"x": width * (SPIKE_STEP / STEPS + offset), "y": 50} for offset in (-0.02, 0.06))
        area.drag_to(area, source_position=start, target_position=end)
        page.wait_for_function(f"() => ({PEAKS})(3).some((position) => Math.abs(position - 0.25) < 0.03)")
        button(page, "Show all steps").press("Enter")
        until(lambda: is_spike_visible(page), "the zoom is reset")


def test_a_comparison_has_the_scores_and_leaves_out_a_deleted_run(studio, page):
    figures = {"metric": "exact", "interval": (0.6, 0.9), "before": 0.1, "guessing": 0.2, "is_good": True}
    score = RunScore(source="test.csv", rows=40, rows_hash="", accuracy=0.8, baseline="base model", **figures)
    with recorded_runs(studio) as runs:
        (kept, record), (deleted, _) = (runs.add(run_name=name) for name in ("kept", "deleted"))
        add_score(record, score)
        page.goto(runs.link("/runs"))
        for name in ("kept", "deleted"):
            page.get_by_label(f"Compare {name}").check()
        page.get_by_role("link", name="deleted").click()
        button(page, "Delete").click()
        button(page, "Delete the run").click()
        page.get_by_role("link", name="Compare 1").wait_for()
        page.evaluate("(hash) => { location.hash = hash }", f"#/runs/compare?run={kept}&run={deleted}")
        page.get_by_role("heading", name="Compare 1 run").wait_for()
        page.get_by_text("Left out: 1 deleted run.").wait_for()
        assert "80" in page.get_by_role("row").filter(has_text="Exact match on 40 rows of test.csv").inner_text()


def test_the_comparison_opens_on_a_sweep_with_its_best_run_first(studio, page, tmp_path):
    job = job_file(tmp_path, epochs="1")
    sweep = in_process(studio.home, "submit", "train", str(job), "--lr", "1e-6,1e-2", "--run-name", "a & b")
    assert sweep.returncode == 0, sweep.stderr
    page.goto(studio.link("/runs"))
    page.get_by_role("row").filter(has_text="a & b-1").get_by_role("link", name="Compare the sweep").click()
    page.get_by_role("heading", name="Sweep a & b").wait_for()
    runs = page.get_by_role("table", name="Setting").get_by_role("link")
    until(lambda: runs.all_inner_texts() == ["a & b-2", "a & b-1"], "both runs are compared")


def test_a_live_curve_follows_new_and_replaced_steps(studio, page):
    with recorded_runs(studio) as runs:
        run_id, record = runs.add(is_active=True)
        page.goto(runs.link(f"/runs/{run_id}"))
        page.get_by_text("The curves appear with the first reported step").wait_for()
        for losses, text in (({1: 9, 2: 8}, "9 to 8"), ({3: 7, 4: 6}, "9 to 6"), ({1: 5, 2: 4}, "5 to 4")):
            record.discard_after(min(losses) - 1)
            record.add_losses(losses)
            page.get_by_role("img", name=f"Training from {text}").wait_for()


def test_the_step_time_follows_the_clock_and_leaves_validations_out(studio, page):
    with recorded_runs(studio) as runs:
        run_id, record = runs.add(is_active=True)
        clock = {1: 5_500, 11: 8_500, 21: 15_500, 31: 90_000}
        rows = [
            {"step": step, "loss": 1, "total_time_ms": ms, "batch_time_ms": ms / step} for step, ms in clock.items()
        ]
        record.add_rows([*rows[:-1], rows[-1] | {"validation_loss": 1}])
        page.goto(runs.link(f"/runs/{run_id}"))
        chart = page.get_by_role("figure", name="Step time").get_by_role("img")
        assert "Training from 300 to 700" in chart.get_attribute("aria-label")
        assert page.get_by_role("figure").count() == 2


def test_a_decision_is_sent_after_its_confirmation_and_a_refusal_is_shown(studio, page):
    """The wait is added to the response, since the shared juror must stay online. test_trainings.py has real waits."""
    with recorded_runs(studio) as runs:
        run_id, _ = runs.add(is_active=True)
        path = f"/v1/studio/runs/{run_id}"
        run = studio.http.get(path, headers={"x-api-key": runs.secret}).json()
        decision = {"job_id": "gone", "cause": "refused", "choices": ["accept", "retry"], "can_change_terms": True}
        page.route(studio.url + path, lambda route: route.fulfill(json=run | {"decisions": [decision]}))
        page.goto(runs.link(f"/runs/{run_id}"))
        button(page, "Accept unverified").click()
        with page.expect_request("**/v1/jobs/gone/accept") as request:
            button(page, "Accept and pay").click()
        assert request.value.post_data == "{}"
        page.get_by_role("dialog").get_by_text("there is no job gone").wait_for()
        page.keyboard.press("Escape")
        button(page, "Retry").click()
        page.get_by_label("Admit the workers").check()
        with page.expect_request("**/v1/jobs/gone/retry") as request:
            button(page, "Offer again").click()
        assert request.value.post_data_json == {"same_workers": True, "no_jury": False}
        page.unroute_all(behavior="wait")


def test_a_job_of_the_command_line_is_fetched_downloaded_exported_and_continued(studio, page, tmp_path, monkeypatch):
    from safetensors.numpy import load, load_file

    data = tmp_path / "terminal.jsonl"
    data.write_bytes(conversations(16))
    settings = ("--max-steps", "6", "--save-steps", "3", "--lr", "0.01", "--run-name", MARKUP)
    command = ("finetune", studio.model, str(data), *settings, "--output", str(tmp_path / "out"), "--detach", "--json")
    use_hub(studio.hub, monkeypatch)
    submission = in_process(studio.home, *command)
    assert submission.returncode == 0, submission.stderr
    job = json.loads(submission.stdout)["job_id"]

    page.goto(studio.link("/runs"))
    page.get_by_role("row").filter(has_text=data.name).get_by_role("link", name=MARKUP).click()
    button(page, "Fetch here").click()
    page.get_by_role("link", name="Chat with step 3").wait_for()
    button(page, "Export").click()
    button(page, "Start export").click()
    claims = page.get_by_role("table", name="Claims")
    claims.get_by_text("Local juror").wait_for()
    assert "Steps 1–6\napproved" in claims.inner_text()

    export = downloaded(page, page.get_by_role("region", name="Exports").get_by_role("button", name="Download"))
    button(page, "Download").click()
    metrics = downloaded(page, button(page, "Metrics")).read_text()
    assert metrics == in_process(studio.home, "job", "metrics", job, "--csv").stdout
    with ZipFile(downloaded(page, button(page, "Adapter"))) as archive:
        adapter = load(archive.read("adapter_model.safetensors"))
        config = json.loads(archive.read("adapter_config.json"))
    with tarfile.open(export) as archive:
        (name,) = (name for name in archive.getnames() if name.endswith("/model.safetensors"))
        merged = load(archive.extractfile(name).read())
    base = load_file(studio.user_home.parent / "hub" / studio.model / "model.safetensors")
    layer = "model.layers.0.mlp.up_proj"
    lora_a, lora_b = (adapter[f"base_model.model.{layer}.lora_{part}.weight"] for part in "AB")
    update = config["lora_alpha"] / config["r"] * lora_b @ lora_a
    assert abs(merged[f"{layer}.weight"] - base[f"{layer}.weight"] - update).max() < 1e-3 * abs(update).max()
    page.keyboard.press("Escape")

    page.set_viewport_size({"width": 360, "height": 800})
    page.wait_for_function(FITS_WIDTH)
    assert page.evaluate(FAINT_TEXTS) == [] and not page.locator("main img").count()
    button(page.get_by_role("region", name="Exports"), "Delete").click()
    button(page, "Delete the export").click()
    until(lambda: not list((studio.home / "requester" / "exports").iterdir()), "the export is deleted")

    # Following the link would replace the owner's draft, which other tests use.
    run_id = studio.http.get(f"/v1/studio/runs/{job}").json()["id"]  # the job's id in its first auction
    assert page.get_by_label("Continue from step 3").get_attribute("href") == f"#/finetune?continue={run_id}&step=3"
    draft = studio.http.post(f"/v1/studio/runs/{job}/draft", json={"continues": True, "step": 3}).json()
    checkpoint = downloaded(page, button(page, "Download step 3")).read_bytes()
    assert studio.http.get(f"/v1/files/{draft['settings']['adapter']}/content").content == checkpoint
