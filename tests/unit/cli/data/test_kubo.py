"""Datasets from the real Kubo and its gateway, and results pinned there."""

from __future__ import annotations

import json
import random
from pathlib import Path

import numpy as np
import pytest

from cyxnode.cli.submit.placing import conclude
from cyxnode.cli.submit.render import JobView
from cyxnode.client.requester.finishing import finish
from cyxnode.client.requester.result import Result
from cyxnode.prepare.readers import ipfs
from cyxnode.prepare.readers.load import load
from cyxnode.protocol.envelope.cid import CHUNK_BYTES, cid_of
from cyxnode.protocol.errors import LocalError
from cyxnode.scheduler.buyer.log.phases import Outcome
from support.harness.command_line import refused
from support.models.chat_tokenizers import assistant, tokenizer_of, user
from support.programs.kubo_daemon import running_kubo

pytestmark = pytest.mark.long
TABLE = "a,b,y\n" + "".join(f"{row},{row / 2},{row % 2}\n" for row in range(300))


@pytest.fixture(scope="module")
def daemon(tmp_path_factory):
    with running_kubo(tmp_path_factory.mktemp("kubo")) as running:
        yield running


@pytest.fixture
def kubo(daemon, monkeypatch):
    monkeypatch.setenv("IPFS_PATH", str(daemon.repository))
    monkeypatch.delenv("CYXNODE_IPFS_API", raising=False)
    monkeypatch.delenv("CYXNODE_IPFS_GATEWAY", raising=False)
    monkeypatch.setattr(ipfs, "_downloaded", {})
    return daemon


@pytest.mark.parametrize(
    "options",
    [
        "--cid-version=0 --raw-leaves=false",
        "--cid-version=1 --raw-leaves=false --chunker=rabin-512-1024-2048",
        "--cid-version=1 --trickle",
        "--cid-version=0 --raw-leaves=false --trickle",
        "--hash=blake3 --chunker=buzhash --cid-base=base36",
        "--hash=blake2b-256 --chunker=size-20000 --inline",
    ],
)
@pytest.mark.parametrize("through", ["api", "gateway"])
def test_a_file_is_the_same_however_it_was_added(kubo, tmp_path, monkeypatch, options, through):
    content = random.Random(1).randbytes(40_010)
    (tmp_path / "file").write_bytes(content)
    uri = kubo.add(tmp_path / "file", *options.split())
    if through == "gateway":
        monkeypatch.setenv("IPFS_PATH", str(tmp_path))
        monkeypatch.setenv("CYXNODE_IPFS_GATEWAY", kubo.gateway)
    assert ipfs.download(f"{uri}?filename=a.bin").read_bytes() == content


def test_a_sharded_directory_and_a_path_in_it(kubo, tmp_path):
    files = {Path(f"class é/{number}.txt"): str(number).encode() * number for number in range(60)}
    for path, content in files.items():
        (tmp_path / path).parent.mkdir(exist_ok=True)
        (tmp_path / path).write_bytes(content)
    uri = kubo.add(tmp_path)
    folder = ipfs.download(uri)
    assert {path.relative_to(folder): path.read_bytes() for path in folder.rglob("*.txt")} == files
    assert ipfs.download(f"{uri}/class%20é/7.txt").read_bytes() == b"7" * 7
    with pytest.raises(LocalError, match=r"has no entry 'other'"):
        ipfs.download(f"{uri}/other")


def test_a_table_is_read_like_its_file(kubo, tmp_path, command):
    (tmp_path / "rows.csv").write_text(TABLE)
    expected = load(tmp_path / "rows.csv", target="y")
    bare = kubo.add(tmp_path / "rows.csv")
    wrapped = kubo.add(tmp_path / "rows.csv", "--wrap-with-directory")
    for uri in (bare, wrapped, Path(f"{wrapped}/rows.csv")):
        found = load(uri, target="y")
        assert np.array_equal(found["x"], expected["x"]) and np.array_equal(found["y"], expected["y"])
    added = command("data", "add", f"{wrapped}/rows.csv", "--home", str(tmp_path), "--json")
    manifest = json.loads((tmp_path / "datasets/rows/manifest.json").read_text())
    assert (added.code, manifest["rows"], manifest["source"]) == (0, 300, f"{wrapped}/rows.csv")


def test_what_cannot_be_read_is_refused_by_its_uri(kubo, tmp_path, command):
    (tmp_path / "prose").write_text("Once upon a time\nthere was, far away, a text.\n")
    (tmp_path / "link").symlink_to("prose")
    absent = f"ipfs://{cid_of(b'nobody has this')}"
    for uri, text in (
        (kubo.add(tmp_path / "prose"), "?filename="),
        (kubo.add(tmp_path), "symlink"),
        (absent, "Kubo at"),
    ):
        refused(command("data", "add", uri, "--home", str(tmp_path / "home")), uri, text)


@pytest.mark.parametrize("size", [10, 175 * CHUNK_BYTES])
def test_a_result_is_pinned_under_the_cid_of_its_receipt(kubo, tmp_path, size):
    content = b"\r\n--" + bytes(size)
    result = Result("job", Outcome.COMPLETED, "", 0, content, (), None)
    assert finish(result, pin=True).files["pinned"] == f"ipfs://{cid_of(content)}"
    assert cid_of(content).encode() in kubo.run("pin", "ls", "--type=recursive")
    assert kubo.run("cat", cid_of(content)) == content


def test_submit_pins_its_result_and_keeps_it_when_kubo_is_gone(kubo, tmp_path, monkeypatch, capsys):
    result = Result("job", Outcome.COMPLETED, "", 0, b"weights", (), None, files={"weights": "saved"})
    view = JobView()
    assert conclude(finish(result, pin=True), view, as_json=True) == 0
    assert json.loads(capsys.readouterr().out)["pinned"] == f"ipfs://{cid_of(b'weights')}"
    assert kubo.run("cat", cid_of(b"weights")) == b"weights"
    monkeypatch.setenv("IPFS_PATH", str(tmp_path))
    with pytest.raises(LocalError, match="cyxnode job result job --pin"):
        conclude(finish(result, pin=True), view, as_json=True)
    assert json.loads(capsys.readouterr().out)["weights"] == "saved"


@pytest.mark.parametrize("name", ["chats.jsonl", "chats.json", "arrays.npz"])
def test_a_bare_cid_is_read_by_its_content(kubo, tmp_path, name):
    chats = [{"messages": [user(f"Say {number}"), assistant(str(number))]} for number in range(3)]
    (tmp_path / "chats.jsonl").write_text("\n".join(map(json.dumps, chats)))
    (tmp_path / "chats.json").write_text(json.dumps(chats, indent=1))
    np.savez(tmp_path / "arrays.npz", x=np.eye(3), y=np.arange(3))
    choices = {"tokenizer": tokenizer_of("qwen2_5"), "length": 512} if name.startswith("chats") else {}
    np.testing.assert_equal(dict(load(kubo.add(tmp_path / name), **choices)), dict(load(tmp_path / name, **choices)))
