"""From a dropped file to a chat with its fine-tune, with a closed tab and a restarted studio on the way."""

import json
import re
from contextlib import ExitStack

import pytest

from cyxnode.gateway.cli.gateway.keys import keys_of
from support.gateway.studio_world import Studio, start_quoted_run
from support.processes.commands import cyxnode, until
from support.processes.other_platforms import LIKE_WINDOWS, running_as

pytestmark = pytest.mark.long
QUESTION = "Greet me"
NEW_QUESTION = "Greet us"
ANSWER = "Ahoy"
EXAMPLE = {"messages": [{"role": "user", "content": QUESTION}, {"role": "assistant", "content": ANSWER}]}
DRAGGED_FILE = """(text) => {
  const transfer = new DataTransfer();
  transfer.items.add(new File([text], "greetings.jsonl"));
  return transfer;
}"""


def start_training(page, studio):
    studio.http.delete("/v1/studio/drafts/finetune")
    page.goto(studio.link("/finetune"))
    page.get_by_label("Base model", exact=True).and_(page.locator("input")).fill(studio.model)
    transfer = page.evaluate_handle(DRAGGED_FILE, 16 * f"{json.dumps(EXAMPLE)}\n")
    page.locator(".forms-drop").first.dispatch_event("drop", {"dataTransfer": transfer})
    page.get_by_text("greetings.jsonl", exact=True).first.wait_for()
    page.get_by_role("button", name="All settings").press("Enter")  # The preview may move it under a click.
    settings = {"run_name": "sailor", "max_steps": 120, "save_steps": 60, "batch_size": 2}
    settings |= {"learning_rate": 0.005, "seed": 1}
    for name, value in settings.items():
        page.locator(f"[name={name}]").fill(str(value))
    page.get_by_role("button", name="Start training").click(trial=True)  # This waits for the quote.
    assert "CYX" not in page.inner_text(".forms-quote")
    return start_quoted_run(page)


def check_offline_laptop(studio, run_id):
    """Open the same home while its chain is down, without what Windows lacks."""
    with running_as(LIKE_WINDOWS), ExitStack() as stack:
        laptop = Studio(studio.home)
        laptop.start()
        stack.callback(laptop.stop)
        assert run_id in [run["id"] for run in laptop.http.get("/v1/studio/runs").json()["data"]]
        assert laptop.http.get(f"/v1/studio/runs/{run_id}").json()["name"] == "sailor"
        assert laptop.http.get(f"/v1/studio/runs/{run_id}/evaluation").json()["is_free"] is False
        refusal = laptop.http.post(f"/v1/runs/{run_id}/cancel")
        assert refusal.status_code == 503 and "the studio is offline" in refusal.text


def reopened(page):
    """Close a tab, and return a new one at the same address, which has no key."""
    new_page = page.context.new_page()
    page.close()
    new_page.goto(page.url)
    return new_page


def ended_replies(page, count):
    page.locator(".chat-reply:not([data-state=active])").nth(count - 1).wait_for()
    replies = page.locator(".chat-reply").all()
    assert "CYX" not in page.inner_text("body")
    page.get_by_role("button", name="Show prices").click()
    for reply in replies:
        assert reply.get_attribute("data-state") in ("complete", "length"), reply.inner_text()
        assert re.search("[1-9].* CYX", reply.locator(".chat-cost").inner_text())
    page.get_by_role("button", name="Hide prices").click()
    return ["".join(reply.locator(".chat-markdown").all_inner_texts()) for reply in replies]


def test_from_a_dropped_file_to_a_chat(studio, page):
    run_id = start_training(page, studio)
    page = reopened(page)
    page.get_by_role("heading", name="sailor").wait_for()

    def run():
        return studio.http.get(f"/v1/runs/{run_id}").json()

    until(lambda: run()["status"] not in ("preparing", "queued"), "the job has begun")
    access = (studio.url, studio.key)
    studio.stop()
    try:
        page.locator(".app-connection", has_text="Offline").wait_for()
        check_offline_laptop(studio, run_id)
    finally:
        studio.start()
    assert (studio.url, studio.key) == access
    until(lambda: run()["finished_at"], "the run has ended")
    assert (run()["status"], run()["error"]) == ("succeeded", None)
    assert run()["verification"]["verdict"] == "approved by jurors"
    page.locator(".runs-state", has_text="completed").wait_for()

    page.get_by_role("main").get_by_role("link", name="Chat", exact=True).first.click()
    page.get_by_role("button", name="Compare with another model").click()
    page.get_by_label("Model 3", exact=True).select_option(label="sailor, step 60")
    page.get_by_role("button", name="Settings").click()
    page.get_by_label("Temperature").fill("0")
    page.get_by_label("Maximum tokens").fill(str(len(ANSWER)))
    page.get_by_role("button", name="Done").click()
    page.get_by_label("Message").fill(QUESTION)
    page.get_by_role("button", name="Send").click()
    page.wait_for_url(re.compile("#/chat/."))
    page = reopened(page)
    base, adapter, _ = ended_replies(page, 3)
    assert base != adapter == ANSWER
    assert page.locator(".chat-reply > header strong").all_inner_texts() == [studio.model, "sailor", "sailor, step 60"]
    page.get_by_label("Message").fill("Again")
    page.keyboard.press("Enter")
    assert ended_replies(page, 6)[:2] == [base, adapter]

    page.goto(studio.link(f"/runs/{run_id}"))
    page.get_by_text("is learnt whole").wait_for()
    test = {"data": run()["given"]["data"], "max_tokens": len(ANSWER)}
    assert studio.http.post(f"/v1/studio/runs/{run_id}/evaluation", json=test).is_success
    page.get_by_text("was trained on the prompts of greetings.jsonl").wait_for()
    new_example = json.dumps({"prompt": NEW_QUESTION, "completion": ANSWER})
    files = {"file": ("test.jsonl", new_example)}
    test["data"] = studio.http.post("/v1/files", data={"purpose": "fine-tune"}, files=files).json()["id"]
    assert studio.http.post(f"/v1/studio/runs/{run_id}/evaluation", json=test).is_success
    page.locator(".runs-answer").wait_for()
    assert studio.http.get(f"/v1/studio/runs/{run_id}/evaluation").json()["is_free"]
    prompt, expected, base, tuned = page.locator(".runs-answer dd").all_inner_texts()
    assert prompt == NEW_QUESTION and base != expected == tuned == ANSWER
    page.get_by_role("link", name="Chat with step 120").click()
    page.get_by_label("Model 2", exact=True).wait_for()

    # Without its run, the job is like one from the command line, which only the owner's key reaches.
    job = studio.http.get(f"/v1/jobs/{run()['jobs'][-1]}").json()["job_id"]  # Each auction gives it a further id.
    assert studio.http.delete(f"/v1/runs/{run_id}").is_success
    choices = studio.http.get("/v1/studio/chat_models").json()["groups"][0]["models"]
    assert {choice["name"] for choice in choices} >= {job, f"{job}:checkpoint-60", f"{job}:base"}
    guest = {"x-api-key": keys_of(studio.home, "requester").add("chat-guest")}
    assert job not in str(studio.http.get("/v1/studio/chat_models", headers=guest).json()["groups"])


def test_a_second_command_points_to_the_running_studio_and_no_output_has_the_key(studio):
    second = cyxnode(studio.user_home, "studio", "--local", "--no-browser")
    assert second.returncode == 0 and studio.url in second.stdout and "already running" in second.stderr
    logs = [path.read_text() for path in (studio.log, *studio.home.glob("*.log"))]
    assert studio.key not in "".join([second.stdout, second.stderr, *logs])


def test_a_home_without_a_network_opens_and_connects_once_it_has_joined(studio, tmp_path):
    with running_as(LIKE_WINDOWS), Studio(tmp_path / "laptop") as laptop:
        assert "has not joined a network" in laptop.http.post("/v1/runs", json={}).text
        assert laptop.http.get("/v1/studio/chat_models").json()["groups"] == []
        invite = studio.home / "network" / "local-studio.invite"
        assert laptop.http.get("/v1/studio/setup").json()["stage"] == "new"
        pasted = invite.read_text().replace("\n", " ")
        assert laptop.http.post("/v1/studio/setup/join", json={"invite": pasted}).is_success
        until(lambda: "connected to the network" in laptop.log.read_text() or laptop.process.poll(), "it has joined")
        until(lambda: not laptop.http.get("/v1/studio/setup").json()["activity"], "the command has ended")
        assert laptop.http.get("/v1/network").is_success
        assert laptop.http.get("/v1/studio/setup").json()["stage"] == "member"
        member = laptop.http.get("/v1/group").json()["own_home"]
    assert studio.http.delete(f"/v1/group/members/{member}").is_success
