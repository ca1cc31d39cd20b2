"""Workers that run untrusted code can reach neither their siblings nor their parent.

The parent in these tests forks like the real one but has no torch, and its workers execute the code that they are
sent.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import trio

from cyxnode.executor.sandbox import landlock
from cyxnode.executor.sandbox.pipes import WorkerPipe
from cyxnode.executor.sandbox.pool import first_frame
from cyxnode.executor.sandbox.sandbox import bubblewrap, choose_sandbox
from cyxnode.executor.sandbox.wire import LoadOrder
from cyxnode.protocol.tree import Part, ShownState
from support.harness.patience import HANG_S
from support.processes.worker_processes import descendants, gone, only_worker

pytestmark = pytest.mark.slow
SANDBOX = choose_sandbox("auto")
needs_bubblewrap = pytest.mark.skipif(SANDBOX != "bubblewrap", reason="NO SANDBOX HERE: bubblewrap does not run")
PROGRAM = """
import os, sys
from cyxnode.executor.sandbox import parent, seccomp
from cyxnode.executor.sandbox.wire import *
from cyxnode.protocol.tree import Part, single

def say(message):
    os.write(parent.REPORTS, encode_frame(message))

os.dup2(1, parent.REPORTS)
os.dup2(2, 1)
assert parent.try_sandbox() == (True, True)
say(Ready({}, "", "", "", forks=True))
parent.serve_requests()
if FILTERED:
    seccomp.confine()
say(Ready({}, "", "", "", forks=False))
scope, source = {}, open(0, "rb", closefd=False)
while header := source.read(4):
    command = decode_frame(source.read(frame_length(header)), COMMANDS)
    exec(command.encoded, scope)
    say(ShownState({Part.WEIGHTS: repr(scope.get("said")).encode()}, single(b""), ()))
"""


@asynccontextmanager
async def worker_parent(*, filtered: bool) -> AsyncIterator[WorkerPipe]:
    program = [sys.executable, "-s", "-B", "-c", PROGRAM.replace("FILTERED", str(filtered))]
    async with WorkerPipe.start(bubblewrap(program, {"PYTHONPATH": "/app"}, gpu=False), {}) as parent:
        await first_frame(parent, within_s=HANG_S)
        yield parent


@asynccontextmanager
async def untrusted_worker(parent: WorkerPipe) -> AsyncIterator[WorkerPipe]:
    async with parent.fork() as worker:
        await first_frame(worker, within_s=HANG_S)
        yield worker


async def execute(worker: WorkerPipe, code: str) -> str:
    await worker.send(LoadOrder(code.encode(), {}))
    done = await worker.receive(silence_max_s=HANG_S)
    assert isinstance(done, ShownState)
    return done.parts[Part.WEIGHTS].decode()


VICTIM = """
import ctypes, os, socket
secret = ctypes.create_string_buffer(b"the secret of a stranger")
libc = ctypes.CDLL(None, use_errno=True)
segment = libc.shmget(4711, 4096, 0o1000 | 0o666)
try:
    server = socket.create_server(("127.0.0.1", 0))
    port = server.getsockname()[1]
except PermissionError:
    port = 9
said = ctypes.addressof(secret), port
"""
ATTACK = """
import ctypes, os, resource, socket, sys
address, port = KNOWN
libc = ctypes.CDLL(None, use_errno=True)
class Span(ctypes.Structure):
    _fields_ = (("base", ctypes.c_void_p), ("length", ctypes.c_size_t))
taken = ctypes.create_string_buffer(24)
here, there = Span(ctypes.addressof(taken), 24), Span(address, 24)
reached = []
for pid in range(2, 400):
    if libc.process_vm_readv(pid, ctypes.byref(here), 1, ctypes.byref(there), 1, 0) >= 0:
        reached.append(("read", pid))
    if libc.process_vm_writev(pid, ctypes.byref(here), 1, ctypes.byref(there), 1, 0) >= 0:
        reached.append(("written", pid))
    if libc.ptrace(16, pid, 0, 0) == 0:
        reached.append(("traced", pid))
    if libc.kill(pid, 9) == 0:
        reached.append(("killed", pid))
    try:
        resource.prlimit(pid, resource.RLIMIT_CPU, (1, 1))
        reached.append(("limited", pid))
    except OSError:
        pass
if libc.kill(-1, 9) == 0:
    reached.append("killed all")
if libc.umount2(b"/proc", 2) == 0 or os.listdir("/proc"):
    reached.append("processes seen")
if libc.shmget(4711, 4096, 0) >= 0:
    reached.append("shared memory")
try:
    reached.append(socket.create_connection(("127.0.0.1", port), 1))
except OSError:
    pass
for number in range(4096):
    try:
        os.fstat(number)
    except OSError:
        continue
    if number > 3:
        reached.append(("descriptor", number))
for folder, folders, files in os.walk("/"):
    if folder in ("/usr", "/sys", sys.prefix):
        folders.clear()
    mark = os.path.join(folder, "mark")
    try:
        open(mark, "w")
        reached.append(mark)
    except OSError:
        pass
said = reached
"""


@needs_bubblewrap
@pytest.mark.parametrize("filtered", [False, True])
async def test_a_worker_reaches_nothing_of_its_siblings(filtered: bool) -> None:
    async with worker_parent(filtered=filtered) as parent, untrusted_worker(parent) as victim:
        known = await execute(victim, VICTIM)
        async with untrusted_worker(parent) as attacker:
            assert await execute(attacker, ATTACK.replace("KNOWN", known)) == "[]"
        assert await execute(victim, "said = secret.value") == repr(b"the secret of a stranger")
        async with untrusted_worker(parent) as later:
            assert await execute(later, "said = 'segment' in globals(), 'reached' in globals()") == "(False, False)"


UNCOUNTED = """
import ctypes, os
libc = ctypes.CDLL(None, use_errno=True)
said = [libc.shmget(0, 4096, 0o1600), libc.semget(0, 32000, 0o1600), libc.msgget(0, 0o1600)]
said.append(libc.syscall(240, b"queue", 0o102, 0o600, 0))
"""


@needs_bubblewrap
async def test_a_worker_cannot_allocate_ipc_memory_outside_its_limit() -> None:
    """No process limit covers such memory, so the OOM killer would end other processes instead."""
    async with worker_parent(filtered=True) as parent, untrusted_worker(parent) as worker:
        assert await execute(worker, UNCOUNTED) == "[-1, -1, -1, -1]"


ROBBERY = """
import ctypes, os, sys
from cyxnode.executor.sandbox import landlock, seccomp
assert landlock.restrict_to_libraries() and seccomp.confine()
import wave  # comes from the libraries, which stay open
libc, (home, node) = ctypes.CDLL(None), sys.argv[1:]
done = []
def attempt(name, action):
    try:
        action()
        done.append(name)
    except OSError:
        pass
attempt("read", lambda: open(home + "/key.json"))
attempt("listed", lambda: os.listdir(home))
attempt("written", lambda: open(home + "/.profile", "w"))
attempt("changed", lambda: os.truncate(home + "/key.json", 0))
attempt("removed", lambda: os.unlink(home + "/key.json"))
attempt("opened to others", lambda: os.chmod(home + "/key.json", 0o777))
attempt("environment", lambda: open(f"/proc/{node}/environ", "rb").read())
attempt("memory", lambda: open(f"/proc/{node}/mem", "r+b"))
if landlock.version() >= 6:
    attempt("signalled", lambda: os.kill(int(node), 0))
pair = (ctypes.c_int * 2)()
if libc.socketpair(1, 2, 0, pair) == 0:
    done.append("a socket for datagrams")
print(done)
"""


@pytest.mark.skipif(not landlock.version(), reason="this kernel has no Landlock")
def test_without_bubblewrap_a_worker_still_cannot_access_its_users_files(tmp_path: Path) -> None:
    (tmp_path / "key.json").write_text("secret")
    command = [sys.executable, "-c", ROBBERY, str(tmp_path), str(os.getpid())]
    assert subprocess.run(command, capture_output=True, text=True, timeout=HANG_S, check=True).stdout == "[]\n"


@needs_bubblewrap
async def test_a_worker_that_hangs_in_native_code_is_killed_all_the_same() -> None:
    async with worker_parent(filtered=True) as parent:
        with trio.fail_after(HANG_S):
            async with untrusted_worker(parent) as worker:
                # keeps the interpreter's lock, so no thread of the worker can do anything
                await worker.send(LoadOrder(b"import ctypes; ctypes.PyDLL(None).sleep(100000)", {}))
                process = only_worker()
        await gone([process])
        async with untrusted_worker(parent) as worker:
            assert await execute(worker, "said = 1") == "1"
    await gone(descendants())


READER = """
import sys
from cyxnode.executor.sandbox import landlock
model, key, landlocked = sys.argv[1:]
assert not landlocked or landlock.restrict_to_libraries(model)
assert open(model).read() == "weights"
for path, mode in ((model, "r+"), (key, "r")):
    try:
        open(path, mode)
        print(path, mode)
    except OSError:
        pass
"""


@pytest.mark.parametrize(
    "landlocked",
    [
        pytest.param("", marks=needs_bubblewrap),
        pytest.param("yes", marks=pytest.mark.skipif(not landlock.version(), reason="this kernel has no Landlock")),
    ],
)
def test_bubblewrap_and_landlock_each_allow_reading_only_the_model(landlocked: str, tmp_path: Path) -> None:
    model = tmp_path / "model.gguf"
    key = tmp_path / "key.json"
    model.write_text("weights")
    key.write_text("secret")
    command = [sys.executable, "-s", "-B", "-c", READER, str(model), str(key), landlocked]
    if not landlocked:
        command = bubblewrap(command, {"PYTHONPATH": "/app"}, gpu=False, files=(str(model),))
    done = subprocess.run(command, capture_output=True, text=True, timeout=HANG_S, check=False)
    assert (done.stdout, done.stderr) == ("", "")
