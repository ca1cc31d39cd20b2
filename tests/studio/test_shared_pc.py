"""A member's studio while the founder is away, after a removal, and after a new invite; with real processes."""

import httpx
import pytest

from studio.test_first_screen import choose, choose_network, read_setup
from support.gateway.studio_world import Studio
from support.harness.patience import HANG_S
from support.harness.spare_ports import spare_port
from support.hubs.hub_server import serving
from support.models.tiny_model import save_tiny_model
from support.processes.commands import in_process, ready_line, started, until

pytestmark = pytest.mark.long
SETTINGS = """
[up]
skip_checks = true
rate = "0.02"
allow_battery = true
device = "cpu"
[network.create]
listen = "127.0.0.1"
rpc_port = 0
peer_port = 0
"""


def get(studio, path):
    """Return a route's JSON, which is empty while the studio changes its network."""
    try:
        response = studio.http.get(path)
    except (httpx.NetworkError, httpx.RemoteProtocolError):
        return {}
    return response.json() if response.is_success else {}


def node_runs(studio):
    return any(identity["running"] for identity in get(studio, "/dashboard/status").get("identities", ()))


def join(page, studio, invite, button):
    page.goto(studio.link("/group"))
    page.get_by_role("textbox", name="Invite").fill(invite.read_text())
    page.get_by_label("Your name in the group").fill("bob")
    choose_network(page, studio, button)


@pytest.fixture
def founder(tmp_path):
    """Starts the network of a founder on fixed ports."""
    home = tmp_path / "founder"
    home.mkdir()
    (tmp_path / "member").mkdir()
    (tmp_path / "member/config.toml").write_text(SETTINGS)
    options = "--host", "127.0.0.1", "--listen", "127.0.0.1", "--out", str(tmp_path / "lab.invite"), "--json"
    ports = "--peer-port", str(spare_port()), "--rpc-port", str(spare_port())
    return lambda: started(home, "network", "create", "--display-name", "Ann", *options, *ports, log=home / "log")


def test_a_shared_node_waits_for_the_founder_and_can_be_stopped_meanwhile(tmp_path, page, founder):
    with Studio(tmp_path / "member") as studio:
        with founder() as chain:
            ready_line(chain)
            join(page, studio, tmp_path / "lab.invite", "Join and share this GPU")
            studio.stop()
            chain.terminate()
            chain.wait(HANG_S)
        studio.start()
        page.goto("about:blank")
        page.goto(studio.link("/group"))
        card = page.get_by_role("listitem", name="node", exact=True)
        card.get_by_text("The node is waiting: Ann's PC, which runs the chain, is off").wait_for()
        page.get_by_text("Your node starts by itself when it is back").wait_for()
        assert "cyxnode up" not in page.inner_text("body")
        choose(page, studio, "Stop sharing")
        assert not read_setup(studio)["is_sharing"]
        choose(page, studio, "Share this GPU")
        card.get_by_text("The node is waiting").wait_for()
        with founder():
            until(lambda: node_runs(studio), "the node has started by itself")
            assert read_setup(studio)["failure"] == ""
            studio.stop()
        studio.start()


def test_a_removal_ends_the_members_run_and_leaves_no_trace(tmp_path, page, founder):
    def remove():
        assert in_process(tmp_path / "founder", "network", "remove", "bob").returncode == 0
        until(lambda: read_setup(studio).get("stage") == "removed", "the studio has noticed the removal")

    pytest.importorskip("peft")
    save_tiny_model(tmp_path / "hub" / Studio.model)
    with serving(tmp_path / "hub") as hub, founder() as chain:
        hub.lists_files = True
        ready_line(chain)
        prefix = ("env", f"HF_ENDPOINT={hub.url}", f"HF_HOME={tmp_path / 'cache'}")
        with Studio(tmp_path / "member", prefix=prefix) as studio:
            join(page, studio, tmp_path / "lab.invite", "Join and share this GPU")
            data = studio.http.post("/v1/studio/example").json()["id"]
            run = studio.http.post("/v1/runs", json={"model": Studio.model, "data": data, "epochs": 200}).json()["id"]
            until(lambda: get(studio, f"/v1/runs/{run}").get("status") in ("running", "failed"), "the run has begun")
            assert get(studio, f"/v1/runs/{run}")["error"] is None
            remove()
            until(lambda: get(studio, f"/v1/runs/{run}").get("outcome") == "failed", "the run has ended")
            page.goto(studio.link(f"/runs/{run}"))
            page.get_by_text("this home was removed from its group").first.wait_for()
            assert studio.http.delete(f"/v1/studio/runs/{run}").is_success

            page.goto(studio.link("/group"))
            for text in ("You were removed from the group", "Join with an invite", "Try it here", "Start the group"):
                page.get_by_text(text, exact=True).wait_for()
            join(page, studio, tmp_path / "lab.invite", "Join")
            page.get_by_role("status", name="Connection").get_by_text("Live").wait_for()
            assert "removed" not in page.inner_text("body")

            remove()
            page.get_by_label("Name of the group").fill("Bob's lab")
            page.get_by_label("Your name", exact=True).fill("Robert")
            page.get_by_label("Address of this machine").fill("127.0.0.1")
            choose_network(page, studio, "Start the group")
            page.get_by_text("Robert").first.wait_for()
            assert read_setup(studio)["stage"] == "founder"


def test_a_first_join_that_shares_waits_for_the_founder_across_a_restart(tmp_path, page, founder):
    with founder() as chain:
        ready_line(chain)
        chain.terminate()
        chain.wait(HANG_S)
    with Studio(tmp_path / "member") as studio:
        page.goto(studio.link("/group"))
        page.get_by_role("textbox", name="Invite").fill((tmp_path / "lab.invite").read_text())
        page.get_by_label("Your name in the group").fill("bob")
        choose(page, studio, "Join and share this GPU")
        assert read_setup(studio)["failure"] == ""
        page.get_by_text("This machine joins and shares by itself when the group is back").wait_for()
        studio.stop()
        studio.start()
        until(lambda: read_setup(studio).get("node_waits"), "the node waits again")
        with founder():
            until(lambda: node_runs(studio), "the node has joined and started by itself")
            until(lambda: read_setup(studio).get("stage") == "member", "the studio has followed")
            until(lambda: not list((tmp_path / "member").glob("*/*.invite")), "the pasted invite is removed")
            assert '"bob"' in in_process(tmp_path / "member", "network", "show", "--json").stdout
            studio.stop()
        studio.start()
