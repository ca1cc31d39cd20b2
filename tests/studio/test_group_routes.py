"""What the group's routes do to a running network and its nodes."""

import time

import pytest

from support.processes.commands import in_process, until

pytestmark = pytest.mark.long
NODE = "/v1/group/nodes/node"


def wait_for_pause(studio, reason):
    """Wait until the node itself gives this reason for its pause, or none if `reason` is empty."""

    def is_reported():
        identities = studio.http.get("/dashboard/status").json()["identities"]
        report = next(identity["running"] for identity in identities if identity["name"] == "node")
        return report and all(reason in slot["paused"] if reason else not slot["paused"] for slot in report["slots"])

    until(is_reported, f"the node's reason to pause is {reason!r}")


def test_a_running_node_follows_its_pause_and_its_hours(studio):
    hour = time.localtime().tm_hour
    try:
        studio.http.post(f"{NODE}/pause").raise_for_status()
        wait_for_pause(studio, "the owner has stopped work")
        studio.http.post(f"{NODE}/resume").raise_for_status()
        wait_for_pause(studio, "")
        node = studio.http.put(f"{NODE}/hours", json={"hours": f"{(hour + 6) % 24}-{(hour + 8) % 24}"}).json()
        assert node["running"] and not node["notes"]
        wait_for_pause(studio, "outside its working hours")
    finally:
        studio.http.post(f"{NODE}/resume")
        studio.http.put(f"{NODE}/hours", json={"hours": None})
    wait_for_pause(studio, "")


def test_only_the_current_invite_enrols_and_a_removed_home_is_locked_out(studio, tmp_path):
    guest = tmp_path / "route-guest"
    guest.mkdir()

    def join(invite):
        path = tmp_path / invite["file_name"]
        path.write_text(invite["text"])
        return in_process(guest, "network", "join", str(path), "--display-name", guest.name)

    old_invite = studio.http.get("/v1/group/invite").json()
    assert studio.http.post("/v1/group/invite/replace").json()["warnings"] == []
    assert join(old_invite).returncode != 0
    joined = join(studio.http.get("/v1/group/invite").json())
    assert joined.returncode == 0, joined.stderr
    group = studio.http.get("/v1/group").json()
    assert group["is_hosting"]
    (key,) = (home["key"] for home in group["membership"]["homes"] if home["name"] == guest.name)
    assert in_process(guest, "network", "show").returncode == 0
    assert studio.http.delete(f"/v1/group/members/{key}").json()["removed"] == guest.name
    assert in_process(guest, "network", "show").returncode != 0
