"""A hub on loopback that serves `folder/OWNER/NAME` as a dataset, for the real `datasets` library."""

import hashlib
import json
import re
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread
from urllib.parse import parse_qs, unquote, urlsplit

COMMIT = "d1" * 20
ROUTE = re.compile(r"(?:/api)?/datasets/([\w.-]+/[\w.-]+)(?:/([\w-]+)/(\w+)/?(.*))?")


def entry_of(path, root):
    name = path.relative_to(root).as_posix()
    kind = "file" if path.is_file() else "directory"
    return {"type": kind, "path": name, "rfilename": name, "size": path.stat().st_size, "oid": COMMIT}


class DatasetHandler(BaseHTTPRequestHandler):
    def do_GET(self):
        form = parse_qs(self.rfile.read(int(self.headers.get("Content-Length", 0))).decode())
        route = ROUTE.fullmatch(unquote(urlsplit(self.path).path))
        if route is None or not (root := self.server.folder / route[1]).is_dir():
            return self.reply(b"", "RepoNotFound")
        repository, action, revision, name = route.groups("")
        if revision not in ("", "main", COMMIT):
            return self.reply(b"", "RevisionNotFound")
        if not (root / name).exists():
            return self.reply(b"", "EntryNotFound")
        if action == "resolve":
            return self.reply((root / name).read_bytes())
        if action == "tree":
            pattern = "**/*" if "recursive=true" in self.path.lower() else "*"
            answer = [entry_of(path, root) for path in (root / name).glob(pattern)]
        elif action == "paths-info":
            answer = [entry_of(root / path, root) for path in form.get("paths", ()) if (root / path).exists()]
        else:
            files = [entry_of(path, root) for path in root.rglob("*") if path.is_file()]
            answer = {"id": repository, "sha": COMMIT, "siblings": files}
        return self.reply(json.dumps(answer).encode())

    def do_HEAD(self):
        self.do_GET()

    def do_POST(self):
        self.do_GET()

    def reply(self, body, error=""):
        self.send_response(404 if error else 200)
        headers = {"Content-Length": len(body), "ETag": hashlib.sha256(body).hexdigest(), "X-Repo-Commit": COMMIT}
        for name, value in (headers | {"X-Error-Code": error}).items():
            self.send_header(name, str(value))
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)

    def log_message(self, *arguments):
        pass


@contextmanager
def serving_datasets(folder, monkeypatch):
    """Point both libraries at the hub, with empty caches, and turn off their requests to other hosts."""
    from datasets import config
    from huggingface_hub import constants

    with ThreadingHTTPServer(("127.0.0.1", 0), DatasetHandler) as server:
        server.folder = folder
        url = f"http://127.0.0.1:{server.server_port}"
        monkeypatch.setattr(constants, "ENDPOINT", url)
        monkeypatch.setattr(constants, "HUGGINGFACE_CO_URL_TEMPLATE", url + "/{repo_id}/resolve/{revision}/{filename}")
        monkeypatch.setattr(constants, "HF_HUB_CACHE", str(folder / "cache"))
        monkeypatch.setattr(constants, "HF_HUB_DISABLE_IMPLICIT_TOKEN", True)
        monkeypatch.setattr(constants, "HF_HUB_DISABLE_TELEMETRY", True)
        monkeypatch.setattr(config, "HF_ENDPOINT", url)
        monkeypatch.setattr(config, "HF_DATASETS_CACHE", folder / "cache")
        monkeypatch.setattr(config, "DOWNLOADED_DATASETS_PATH", folder / "cache" / "downloads")
        monkeypatch.setattr(config, "HF_UPDATE_DOWNLOAD_COUNTS", False)
        monkeypatch.setattr(config, "USE_PARQUET_EXPORT", False)
        thread = Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield url
        finally:
            server.shutdown()
            thread.join()
