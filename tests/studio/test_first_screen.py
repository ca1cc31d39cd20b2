"""Takes each path of the first screen in Chromium, with real processes on loopback."""

import httpx
import pytest

from support.gateway.browsers import assert_readable
from support.gateway.studio_world import Studio
from support.harness.patience import HANG_S
from support.processes.commands import left_over, until

pytestmark = pytest.mark.long
CONNECTED = "connected to the network"
ON_LOOPBACK = """
[network.create]
listen = "127.0.0.1"
rpc_port = 0
peer_port = 0
"""


def press(page, name):
    page.get_by_role("button", name=name, exact=True).click()


def choose(page, studio, name):
    with page.expect_response(lambda response: "/setup/" in response.url and response.status == 204):
        press(page, name)
    until(lambda: has_finished(studio), f"{name} is done")


def choose_network(page, studio, name):
    """Choose a network, and wait until the studio has connected to it, which cuts off the requests in progress."""
    earlier_count = studio.log.read_text().count(CONNECTED)
    choose(page, studio, name)

    def has_connected():
        assert studio.process.poll() is None, studio.log.read_text()
        return studio.log.read_text().count(CONNECTED) > earlier_count

    until(has_connected, "the studio has connected")


def read_setup(studio):
    """Return the state of the home's setup, which is empty while the studio changes its network."""
    try:
        response = studio.http.get("/v1/studio/setup")
    except (httpx.NetworkError, httpx.RemoteProtocolError):
        return {}
    return {} if response.status_code == 503 else response.json()


def has_finished(studio):
    assert studio.process.poll() is None, studio.log.read_text()
    if not (setup := read_setup(studio)):
        return False
    assert setup["activity"] or setup["failure"] == ""
    return not setup["activity"]


def test_a_home_tries_it_and_starts_a_group_which_a_friend_joins_and_shares_with(tmp_path, page):
    (tmp_path / "ann").mkdir()
    (tmp_path / "ann" / "config.toml").write_text(ON_LOOPBACK)
    with Studio(tmp_path / "ann") as founder, Studio(tmp_path / "bob") as friend:
        badge = page.get_by_role("status", name="Connection")
        page.goto(founder.link("/group"))
        choose_network(page, founder, "Try it here")
        badge.get_by_text("Live").wait_for()
        page.get_by_text("Local worker").first.wait_for()
        choose(page, founder, "End the trial")
        until(lambda: read_setup(founder).get("stage") == "new", "the home has no network")

        page.get_by_label("Name of the group").fill("Ann's lab")
        page.get_by_label("Address of this machine").fill("127.0.0.1")
        choose_network(page, founder, "Start the group")
        press(page, "Invite")
        with page.expect_download() as download:
            press(page, "Save the invite")
        page.context.grant_permissions(["clipboard-read", "clipboard-write"])
        press(page, "Copy its text")
        page.get_by_text("Copied").wait_for()
        assert page.evaluate("navigator.clipboard.readText()") == download.value.path().read_text()
        mangled = download.value.path().read_text().replace("\n", "\n> ").replace('"', "\u201d")

        page.goto(friend.link("/group"))
        page.get_by_role("textbox", name="Invite").fill(f"Here it is:\n> {mangled}\nSee you!")
        choose_network(page, friend, "Join")
        page.get_by_text("You may close your laptop").wait_for()
        press(page, "Show prices")
        page.get_by_text("CYX is test money in this group").wait_for()
        page.get_by_text("“Share this GPU” starts one.").wait_for()
        assert page.get_by_text("This machine", exact=True).count() == 1
        choose(page, friend, "Share this GPU")
        choose(page, friend, "Stop sharing")
        status = friend.http.get("/dashboard/status").json()
        assert [identity["running"] for identity in status["identities"] if identity["is_node"]] == [None]
        assert status["outages"] == []
        page.set_viewport_size({"width": 390, "height": 800})
        assert_readable(page)

        for studio in (friend, founder):
            page.goto(studio.link("/group"))
            press(page, "Quit the studio")
            press(page, "Quit")
            assert studio.process.wait(HANG_S) == 0
            until(lambda home=studio.home: not left_over(home), "its processes have ended")
        page.get_by_text("You have quit the studio").wait_for()
