"""`cyxnode folder lend`, `withdraw` and `ls`, and what a running node then answers."""

import json

import pytest

from cyxnode.client.network.enrolment import home_key
from cyxnode.extensions.scripts.cli import folder as folder_commands
from cyxnode.extensions.scripts.cli import members
from cyxnode.extensions.scripts.provider.lending import Loans
from cyxnode.protocol.limits.lending import FOLDERS_PER_NODE_MAX, NAME_MAX_CHARS
from support.network.script_group import ScriptGroup
from support.processes.script_sandbox import needs_bubblewrap

pytestmark = [needs_bubblewrap, pytest.mark.slow]


@pytest.fixture
def group(tmp_path, home, monkeypatch):
    """A group whose machines are all off. Its node allows the scripts of ben and mia, and not those of eve."""

    async def no_answer(home):
        return (), ()

    group = ScriptGroup(tmp_path)
    group.buyers = {name: group.enrol(name) for name in ("ben", "mia", "eve")}
    for name in ("ben", "mia"):
        group.grants().allow(group.entry(name))
    group.consent = group.running_consent()
    monkeypatch.setenv("CYXNODE_HOME", str(group.home))
    monkeypatch.setattr(members, "_update_member_list", no_answer)
    monkeypatch.setattr(folder_commands, "_ask_network", no_answer)
    return group


@pytest.fixture
def scans(tmp_path):
    (tmp_path / "data" / "scans").mkdir(parents=True)
    return tmp_path / "data" / "scans"


def borrowers(group, name="scans"):
    return [member for member, buyer in group.buyers.items() if name in group.consent.lent_folders(*buyer)]


def test_a_loan_and_its_withdrawal_reach_a_running_node(group, command, scans):
    lent = command("folder", "lend", "scans", str(scans), "--to", "ben", "mia")
    assert lent.out == f"{scans} is lent read-only as scans to ben, mia\n" and borrowers(group) == ["ben", "mia"]
    assert command("folder", "ls").out.splitlines()[1].split() == ["scans", str(scans), "node", "ben,", "mia"]
    assert command("folder", "withdraw", "scans", "--from", "ben").code == 0 and borrowers(group) == ["mia"]
    assert "is not lent to ben" in command("folder", "withdraw", "scans", "--from", "ben").err
    assert json.loads(command("folder", "withdraw", "scans", "--json").out)["withdrawn_from"] == ["mia"]
    assert borrowers(group) == [] and "You lend no folder" in command("folder", "ls").out
    assert "lends no folder 'scans'" in command("folder", "withdraw", "scans").err


def test_a_new_member_needs_its_fingerprint_and_the_consent_to_its_scripts(group, command, scans):
    lend = "folder", "lend", "scans", str(scans), "--to", "ben", "--to"
    assert "anybody with the invite can call itself 'eve'" in command(*lend, "eve").err
    assert "has another fingerprint" in command(*lend, f"eve:{group.grants().fingerprint(group.entry('ben'))}").err
    assert borrowers(group) == []
    eve = f"eve:{group.grants().fingerprint(group.entry('eve'))}"
    assert f"cyxnode up --scripts-from {eve}" in command(*lend, eve).err and borrowers(group) == ["ben"]
    group.grants().allow(group.entry("eve"))
    assert borrowers(group) == ["ben", "eve"]


def test_another_homes_voucher_gets_no_name(group, command, scans):
    command("folder", "lend", "scans", str(scans), "--to", "ben")
    assert group.consent.lent_folders(group.buyers["mia"][0], group.buyers["ben"][1]) == {}


def test_a_removal_ends_the_loan_also_if_the_member_returns(group, command, scans):
    command("folder", "lend", "scans", str(scans), "--to", "ben", "mia")
    group.remove("ben")
    assert borrowers(group) == ["mia"]
    group.buyers["ben"] = group.enrol("ben")
    group.grants().allow(group.entry("ben"))
    assert group.consent.is_vouched(*group.buyers["ben"]) and borrowers(group) == ["mia"]


def test_a_folder_with_a_home_or_keys_is_refused(group, command, scans, tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(scans))
    (tmp_path / "link").symlink_to(scans.parent)
    (tmp_path / "backup" / "old" / "cyx").mkdir(parents=True)
    home_key(tmp_path / "backup" / "old" / "cyx")
    for path, problem in {
        "/": "holds the owner's home folder",
        tmp_path / "link": "holds the owner's home folder",
        group.home: "holds cyxnode's keys",
        group.folder: "lies in a cyxnode home",
        tmp_path / "backup": "holds cyxnode's keys, in",
        tmp_path / "missing": "does not exist",
    }.items():
        result = command("folder", "lend", "scans", str(path), "--to", "ben")
        assert result.code == 2 and problem in result.err
    assert borrowers(group) == []
    (scans / "inside").mkdir()
    assert command("folder", "lend", "scans", str(scans / "inside"), "--to", "ben").code == 0


def test_a_name_keeps_its_folder_and_names_are_limited(group, command, scans):
    def lend(name, path=scans):
        return command("folder", "lend", name, str(path), "--to", "mia")

    assert lend("n" * NAME_MAX_CHARS).code == 0
    assert "is already the name of" in lend("n" * NAME_MAX_CHARS, scans.parent).err
    for name in ("n" * (NAME_MAX_CHARS + 1), "../up", "a=b", ".", "a b"):
        assert "is not a name for a folder" in lend(name).err
    for number in range(FOLDERS_PER_NODE_MAX - 1):
        Loans(group.grants()).lend(f"n{number}", scans, group.entry("ben"))
    assert "at most 64 folders" in lend("one-more").err and lend("n0").code == 0


def test_the_owner_sees_that_a_folder_has_become_unusable(group, command, scans):
    command("folder", "lend", "scans", str(scans), "--to", "ben")
    scans.rmdir()
    scans.symlink_to(group.root / "ben")
    assert f"! {scans} has been replaced by a symbolic link, so jobs with it fail" in command("folder", "ls").out
