"""A lent folder on real processes: two homes, each with a node that runs the laptop's scripts."""

from contextlib import ExitStack
from pathlib import Path

import pytest

import cyxnode
from support.harness.script_folders import write_files
from support.processes.commands import in_process, ready_line, started, until
from support.processes.script_pair import UP, answer, file_names, output_of, script_pair
from support.processes.script_sandbox import needs_bubblewrap

pytestmark = [pytest.mark.long, needs_bubblewrap]
TRAIN = """
import os, pathlib, sys, time
data = pathlib.Path(sys.argv[1])
print("rows:", (data / "rows.txt").read_text(), flush=True)
while "--hold" in sys.argv and "go" not in os.listdir(data):
    time.sleep(0.1)
pathlib.Path("model.txt").write_text((data / "rows.txt").read_text())
"""


@pytest.fixture(scope="module")
def group(tmp_path_factory):
    root = tmp_path_factory.mktemp("lent")
    with script_pair(root) as pair, ExitStack() as stack:
        options = "--scripts-from", "laptop", "--device", "cpu", "--json"
        ready_line(stack.enter_context(started(pair.laptop, *UP, *options, log=root / "laptop.log")))
        yield pair


def test_a_lent_folder_from_its_loan_to_its_withdrawal(group, tmp_path, monkeypatch):
    desktop, laptop = group.desktop, group.laptop
    scans = write_files(tmp_path / "scans", {"rows.txt": "the owner's"})
    monkeypatch.chdir(write_files(tmp_path / "project", {"train.py": TRAIN, "data/rows.txt": "the buyer's"}))
    submit = "submit", "script", "train.py", "--lent"

    refused = in_process(laptop, *submit, "scans", "--", "/lent/scans")
    assert refused.returncode == 2 and "no node lends you scans; nothing is on offer" in refused.stderr

    assert "read-only as scans to laptop" in output_of(desktop, "folder", "lend", "scans", str(scans), "--to", "laptop")
    loan = {"name": "scans", "path": str(scans), "node_name": "node", "members": ["laptop"], "problem": ""}
    assert answer(desktop, "folder", "ls") == {"lent": [loan], "offered": [], "silent_nodes": []}
    (offer,) = answer(laptop, "folder", "ls")["offered"]
    assert (offer["name"], offer["member"]) == ("scans", "desktop")
    assert "on offer: scans at desktop" in in_process(laptop, *submit, "scan").stderr

    first = answer(laptop, *submit, "scans=data", "--run-name", "first", "--", "data")
    assert file_names(first["folder"]) - {".cyxnode-download"} == {"model.txt"}
    assert not Path(first["folder"], "data").exists()
    assert Path(first["folder"], "model.txt").read_text() == "the owner's"
    assert "rows: the owner's" in output_of(laptop, "job", "rerun", "first", "--continue")
    with cyxnode.Client(home=laptop) as client:
        assert [folder.node for folder in cyxnode.lent_folders(client)] == [offer["node"]]
        assert cyxnode.run_script("train.py", ["/lent/scans"], lent=["scans"], client=client).exit_code == 0

    # The laptop's own node is free, but lacks the folder.
    output_of(laptop, "job", "rerun", "first", "--run-name", "running", "--detach", "--", "--hold")
    until(lambda: "rows:" in output_of(laptop, "job", "logs", "running"), "the start of the script")
    output_of(laptop, "job", "rerun", "first", "--run-name", "queued", "--detach")
    assert answer(desktop, "folder", "withdraw", "scans") == {"name": "scans", "withdrawn_from": ["laptop"]}
    ended = in_process(laptop, "job", "result", "queued")
    assert ended.returncode and "has withdrawn the lent folder scans" in ended.stdout + ended.stderr
    assert answer(laptop, "folder", "ls")["offered"] == []
    (scans / "go").touch()
    assert Path(answer(laptop, "job", "result", "running")["folder"], "model.txt").read_text() == "the owner's"
