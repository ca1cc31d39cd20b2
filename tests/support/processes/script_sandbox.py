"""Runs scripts in the real sandbox, without a network of nodes around it."""

from __future__ import annotations

import os
import threading
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from textwrap import dedent

import pytest
import trio

from cyxnode.client.world import SystemClock
from cyxnode.executor.sandbox.sandbox import choose_sandbox
from cyxnode.extensions.scripts.ports import CollectedFiles, ScriptLaunch
from cyxnode.extensions.scripts.sandbox.sandbox import BubblewrapScripts
from cyxnode.extensions.scripts.sandbox.settings import SandboxSettings
from cyxnode.p2p.store.backends import MemoryStorage
from cyxnode.p2p.store.store import BlobStore
from cyxnode.protocol.order import ScriptOrder
from cyxnode.protocol.scripts import FileEntry, Manifest, ScriptExit, ScriptResult
from cyxnode.protocol.slots import DeviceSlot
from cyxnode.protocol.units import JobId

needs_bubblewrap = pytest.mark.skipif(choose_sandbox("auto") != "bubblewrap", reason="bubblewrap does not run")
SLOT = DeviceSlot("cpu", ("cpu",), ram_mb=2_000, judging_mb=0)
HOME = bytes(32)
FOREVER_MS = 2**50
THROUGH_PROXY = (("no_proxy", ""), ("NO_PROXY", ""))  # so that `localhost` means the test's, and not the sandbox's


@dataclass
class Job:
    """A job whose folder is unpacked."""

    node: ScriptNode
    launch: ScriptLaunch
    manifest: Manifest
    collected: CollectedFiles | None = None

    @property
    def id(self) -> JobId:
        return self.launch.job

    @property
    def folder(self) -> Path:
        return self.node.folder / "jobs" / self.id.hex()

    @property
    def log(self) -> str:
        return self.node.sandbox.read_log(self.id, 0, self.node.sandbox.log_bytes(self.id)).decode()

    async def run(self, wait_for_stop: Callable[[], Awaitable[object]] = trio.sleep_forever, **changes) -> ScriptExit:
        return await self.node.sandbox.run(replace(self.launch, **changes), wait_for_stop)

    async def output(self, **changes) -> str:
        """Run the job, which must succeed, and return its log."""
        script_exit = await self.run(**changes)
        assert script_exit.has_succeeded, (script_exit, self.log)
        return self.log

    async def wait_for(self, text: str) -> None:
        while text not in (log := self.log):
            await self.node.sandbox.wait_for_output(self.id, len(log.encode()))

    async def collect(self, *, is_final: bool = False) -> dict[str, bytes]:
        """Return the content of each file of a snapshot, or of the result."""
        sandbox = self.node.sandbox
        if is_final:
            self.collected = await sandbox.collect(self.id, self.node.blobs, until_ms=FOREVER_MS)
            entries = self.collected.files
        else:
            entries = await sandbox.snapshot(self.id, self.node.blobs, until_ms=FOREVER_MS)
        contents = {entry.path: await self.node.blobs.read(entry.cid) for entry in entries}
        assert [len(content) for content in contents.values()] == [entry.size for entry in entries]
        return contents


class ScriptNode:
    """A sandbox and a blob store. Scripts reach no host unless the test allows one."""

    def __init__(self, folder: Path, store_bytes: int = 64 * 1024**2, **settings) -> None:
        self.folder = folder / "scripts"
        self.settings = SandboxSettings(**{"hosts": (), **settings})
        self.blobs = BlobStore(MemoryStorage(), store_bytes, SystemClock())
        self.sandbox = BubblewrapScripts(self.folder, lambda: self.settings, self.blobs)

    async def job(
        self,
        script: str = "",
        files: Mapping[str, str | bytes] = {},
        *,
        home: bytes = HOME,
        earlier: ScriptResult | None = None,
        edited_paths: tuple[str, ...] = (),
        **order_fields,
    ) -> Job:
        """Upload `files`, with `script` as main.py, in one shared blob."""
        texts = {"main.py": dedent(script), **files}
        contents = {path: text.encode() if isinstance(text, str) else text for path, text in texts.items()}
        cid = await self.blobs.put(b"".join(contents.values()), until_ms=FOREVER_MS)
        entries = []
        offset = 0
        for path, content in contents.items():
            is_executable = content.startswith(b"#!")
            entries.append(FileEntry(path=path, size=len(content), cid=cid, offset=offset, is_executable=is_executable))
            offset += len(content)
        order_fields = {"runs": "script", "command": ("main.py",), **order_fields}
        order = ScriptOrder(manifest=cid, contents=(cid,), secret=bytes(32), **order_fields)
        job_id = JobId(os.urandom(32))
        launch = ScriptLaunch(job=job_id, home=home, order=order, slots=(SLOT,), time_limit_s=3_600, restarts=0)
        job = Job(self, launch, Manifest(files=tuple(entries)))
        await self.sandbox.unpack(job_id, job.manifest, self.blobs, earlier, edited_paths)
        return job

    async def output(self, script: str = "", files: Mapping[str, str | bytes] = {}, **options) -> str:
        return await (await self.job(script, files, **options)).output()


@contextmanager
def serving(folder: Path) -> Iterator[tuple[int, list[str]]]:
    """Serve a folder on loopback. Yields the port, and the list of the paths that have been requested."""
    requests = list[str]()

    class Handler(SimpleHTTPRequestHandler):
        def log_message(self, *_: object) -> None:
            requests.append(self.path)

        def translate_path(self, path: str) -> str:
            listing = Path(super().translate_path(path), "index.json")  # a package's files, as in PEP 691
            return str(listing) if listing.is_file() else super().translate_path(path)

        def guess_type(self, path: str) -> str:
            return "application/vnd.pypi.simple.v1+json" if path.endswith("/index.json") else super().guess_type(path)

    with ThreadingHTTPServer(("127.0.0.1", 0), partial(Handler, directory=folder)) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield server.server_port, requests
        finally:
            server.shutdown()
            thread.join()
