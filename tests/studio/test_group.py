"""The Group screen's controls on a real network. Each effect is checked outside the studio.

The tests use the keyboard, since a notice that appears can move a button from under the pointer.
"""

import re
from datetime import datetime

import httpx
import pytest

from cyxnode.node.status.page.key import key_link, read_key
from cyxnode.node.status.running import node_url
from support.harness.patience import HANG_S
from support.processes.commands import in_process, until

pytestmark = pytest.mark.long


def button(scope, name):
    return scope.get_by_role("button", name=name, exact=True)


def wait_for_pause(studio, reason):
    """Wait until the node itself gives this reason for all its slots. An empty reason means that it takes jobs."""

    def has_reason():
        status = httpx.get(
            f"{node_url(studio.home / 'node')}/dashboard/status",
            headers={"x-api-key": read_key(studio.home / "node")},
            timeout=HANG_S,
        ).json()
        (report,) = [identity["running"] for identity in status["identities"] if identity["name"] == "node"]
        return report and {slot["paused"] for slot in report["slots"]} == {reason}

    until(has_reason, f"the node reports {reason!r}")


@pytest.fixture
def node_card(studio, page):
    page.goto(studio.link("/group"))
    yield page.get_by_role("listitem", name="node", exact=True)
    studio.http.post("/v1/group/nodes/node/resume").raise_for_status()
    studio.http.put("/v1/group/nodes/node/hours", json={"hours": None}).raise_for_status()
    wait_for_pause(studio, "")


@pytest.mark.parametrize(
    ("label", "reason"),
    [
        ("Pause now", "the owner has stopped work"),
        ("Pause after the job", "the owner allows no further job"),
    ],
    ids=["now", "after the job"],
)
def test_a_node_is_paused_and_resumed_by_keyboard(studio, page, node_card, label, reason):
    button(node_card, label).press("Enter")
    wait_for_pause(studio, reason)
    page.wait_for_selector("button:focus:has-text('Resume')")
    node_card.get_by_text(reason).wait_for()
    assert "cyxnode resume" not in node_card.inner_text(), "the button beside it does that"
    page.keyboard.press("Enter")
    wait_for_pause(studio, "")


def test_a_running_node_follows_its_hours(studio, page, node_card):
    start, end = (f"{(datetime.now().astimezone().hour + offset) % 24:02}:30" for offset in (11, 12))
    button(node_card, "Hours: always").press("Enter")
    dialog = page.get_by_role("dialog")
    dialog.get_by_role("switch").press("Space")
    dialog.get_by_label("From").fill(start)
    dialog.get_by_label("Until").fill(start)
    button(dialog, "Save").press("Enter")
    assert "hours" in dialog.get_by_role("alert").inner_text().lower()
    dialog.get_by_label("Until").fill(end)
    button(dialog, "Save").press("Enter")
    dialog.wait_for(state="hidden")
    wait_for_pause(studio, "outside its working hours")

    page.reload()
    node_card.get_by_role("button", name=f"Hours: {start}").press("Enter")
    assert dialog.get_by_label("Until").input_value() == end
    dialog.get_by_role("switch").press("Space")
    button(dialog, "Save").press("Enter")
    wait_for_pause(studio, "")


def save_invite(page, path):
    button(page, "Invite").press("Enter")
    with page.expect_download() as download:
        button(page, "Save the invite").press("Enter")
    download.value.save_as(path)
    button(page, "Done").press("Enter")
    return str(path)


def test_a_friend_joins_with_the_invite_and_is_removed(studio, page, tmp_path):
    friend = tmp_path / "visitor"
    page.goto(studio.link("/group"))
    old_invite = save_invite(page, tmp_path / "old.invite")
    button(page, "Invite").press("Enter")
    button(page, "Replace the invite…").press("Enter")
    button(page, "Replace").press("Enter")
    button(page, "Replace").wait_for(state="hidden")
    button(page, "Done").press("Enter")
    until(lambda: studio.http.get("/v1/group/invite").is_success, "the new invite is written")
    refusal = in_process(friend, "network", "join", old_invite)
    assert refusal.returncode and "invite" in refusal.stderr, refusal.stderr
    joining = in_process(friend, "network", "join", save_invite(page, tmp_path / "new.invite"))
    assert joining.returncode == 0, joining.stderr

    button(page, "Remove visitor").press("Enter")
    button(page, "Go back").press("Enter")
    assert in_process(friend, "chain", "info").returncode == 0
    button(page, "Remove visitor").press("Enter")
    button(page, "Remove member").press("Enter")
    page.get_by_role("region", name="Members").get_by_text("visitor", exact=True).wait_for(state="detached")
    until(lambda: "removed" in in_process(friend, "chain", "info").stderr, "the chain refuses the removed home")


def test_the_checks_examine_the_real_node_and_chain_and_show_every_finding_with_its_fix(studio, page):
    page.goto(studio.link("/group/checks"))
    with page.expect_response(lambda response: response.request.method == "POST"):
        button(page, "Run the checks").press("Enter")
    until(lambda: studio.http.get("/v1/group/checks").json()["state"] != "running", "the checks end")
    checks = studio.http.get("/v1/group/checks").json()
    assert checks["state"] == "done" and checks["findings"], checks
    texts = {finding["check"]: finding["text"] for finding in checks["findings"]}
    assert str(studio.home / "node" / "key.json") in texts["key"]
    assert "matches the escrow program" in texts["genesis"]
    assert {finding["level"] for finding in checks["findings"] if finding["check"] in ("port", "reach")} == {"ok"}
    page.reload()
    page.get_by_text(f"Checked {checks['node']} at").wait_for()
    text = "".join(page.locator(".group-finding").all_text_contents())
    for finding in checks["findings"]:
        assert f"{finding['level']}{finding['check']}{finding['text']}".replace("`", "") in text
        assert finding["fix"].replace("`", "") in text


def test_a_nodes_port_and_a_guests_key_have_no_controls(studio, page):
    page.goto(key_link(node_url(studio.home / "node"), read_key(studio.home / "node")))
    page.wait_for_selector(".group-slot")
    assert "This port is read-only." in page.inner_text("main")
    assert page.locator("main button").all_inner_texts() == ["Overview", "Earnings"]

    key = re.search(r"cyx-\S+", in_process(studio.home, "gateway", "keys", "add", "group-guest").stdout)[0]
    page.goto(f"{studio.url}/#/group?key={key}")
    page.get_by_text("Nodes on the network").wait_for()
    assert "The controls need the owner key" in page.inner_text("main")
    assert not page.locator("main button").count()
