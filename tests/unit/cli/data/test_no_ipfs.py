"""IPFS where the user runs no Kubo and names no gateway."""

from cyxnode.protocol.envelope.cid import cid_of
from support.harness.command_line import refused


def test_without_a_server_nothing_is_fetched_or_bought(command, tmp_path, monkeypatch):
    monkeypatch.setenv("IPFS_PATH", str(tmp_path))
    monkeypatch.delenv("CYXNODE_IPFS_API", raising=False)
    monkeypatch.delenv("CYXNODE_IPFS_GATEWAY", raising=False)
    uri = f"ipfs://{cid_of(b'rows')}"
    job = tmp_path / "job.py"
    job.write_text("raise SystemExit('the job file must not run')")
    refused(command("data", "add", uri, "--home", str(tmp_path)), uri, "ipfs daemon")
    refused(command("submit", "train", str(job), "--pin", "--home", str(tmp_path)), "pin", "ipfs daemon")
    refused(command("submit", "train", str(job), "--pin", "--detach", "--home", str(tmp_path)), "pin", "job result")
