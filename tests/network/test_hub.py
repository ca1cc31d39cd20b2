"""Downloads models from a scripted hub on loopback, including refusals, missing files and an outage."""

from __future__ import annotations

import json
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread

import pytest

from cyxnode.extensions.serving.gguf.location import gguf_file
from cyxnode.protocol.errors import CyxError, LocalError, TransientError

pytest.importorskip("gguf", reason="needs the extra llama")
constants = pytest.importorskip("huggingface_hub.constants")
COMMIT = "a" * 40
FILE = b"GGUF" + bytes(2**21)
REFUSALS = {"gated": (403, "GatedRepo"), "none": (404, "RepoNotFound")}


class Hub(BaseHTTPRequestHandler):
    """`me/plain` has one GGUF file. The names of the other repositories select an error."""

    downloads = 0

    def do_HEAD(self) -> None:
        self.do_GET()

    def do_GET(self) -> None:
        owner, _, name = self.path.removeprefix("/api/models/").strip("/").partition("/")
        name = name.partition("/")[0]
        if name in REFUSALS:
            status, code = REFUSALS[name]
            return self._answer(status, b"{}", {"X-Error-Code": code})
        if "/resolve/" in self.path:
            Hub.downloads += self.command == "GET"
            return self._answer(200, FILE, {"ETag": '"one"', "X-Repo-Commit": COMMIT})
        if "/tree/" in self.path:
            listed = [{"type": "file", "path": "small.gguf", "size": len(FILE), "oid": "one"}]
            return self._answer(200, json.dumps(listed).encode(), {})
        return self._answer(200, json.dumps({"id": f"{owner}/{name}", "sha": COMMIT, "siblings": []}).encode(), {})

    def _answer(self, status: int, body: bytes, headers: dict[str, str]) -> None:
        self.send_response(status)
        for key, value in {"Content-Length": str(len(body)), **headers}.items():
            self.send_header(key, value)
        self.end_headers()
        if self.command == "GET":
            self.wfile.write(body)

    def log_message(self, format: str, *arguments: object) -> None:
        """Suppress the request log."""


@pytest.fixture
def hub(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ThreadingHTTPServer]:
    with ThreadingHTTPServer(("127.0.0.1", 0), Hub) as server:
        url = f"http://127.0.0.1:{server.server_port}"
        monkeypatch.setattr(constants, "ENDPOINT", url)
        monkeypatch.setattr(constants, "HUGGINGFACE_CO_URL_TEMPLATE", url + "/{repo_id}/resolve/{revision}/{filename}")
        monkeypatch.setattr(constants, "HF_HUB_CACHE", str(tmp_path / "cache"))
        thread = Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        yield server
        server.shutdown()
        thread.join()


def test_a_file_is_downloaded_once_and_its_size_is_announced(
    hub: ThreadingHTTPServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    messages = list[str]()
    before = Hub.downloads
    for _ in range(2):
        assert gguf_file("me/plain/small.gguf", tmp_path, messages.append).read_bytes() == FILE
    assert Hub.downloads == before + 1
    (line,) = messages
    assert "me/plain" in line and "2 MiB" in line
    monkeypatch.setattr(constants, "ENDPOINT", "http://127.0.0.1:1")
    assert gguf_file("me/plain/small.gguf", tmp_path, messages.append).read_bytes() == FILE


@pytest.mark.parametrize(
    ("place", "kind", "problem"),
    [
        ("me/gated", LocalError, "hf auth login"),
        ("me/none", LocalError, "has no public repository me/none"),
        ("me/plain/other.gguf", LocalError, "has no other.gguf"),
        ("me/plain/big-00001-of-00002.gguf", LocalError, "has no big-00001-of-00002.gguf"),
        ("me/plain", LocalError, "config.json"),
    ],
)
def test_a_refused_or_missing_model_raises_an_error(
    hub: ThreadingHTTPServer, tmp_path: Path, place: str, kind: type[CyxError], problem: str
) -> None:
    with pytest.raises(kind, match=problem):
        gguf_file(place, tmp_path, print)


def test_an_unreachable_hub_raises_an_error(
    hub: ThreadingHTTPServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(constants, "ENDPOINT", "http://127.0.0.1:1")
    with pytest.raises(TransientError, match="cannot be downloaded"):
        gguf_file("me/plain", tmp_path, print)
