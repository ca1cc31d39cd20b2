"""What a real `cyxnode run` exposes by default, and what it does on a machine without a sandbox."""

import sys

import httpx2
import pytest

from cyxnode.node.status.key_file import read_key
from support.harness.patience import HANG_S
from support.processes.commands import processes, ready_line, started

pytestmark = pytest.mark.long
WITHOUT_LANDLOCK = """
import ctypes, os, struct, sys
# A seccomp filter that answers landlock_create_ruleset (444) with ENOSYS (38), as a kernel without Landlock does.
code = [(0x20, 0, 0, 0), (0x15, 0, 1, 444), (0x06, 0, 0, 0x50000 | 38), (0x06, 0, 0, 0x7FFF0000)]
program = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *line) for line in code))
libc = ctypes.CDLL(None)
assert libc.prctl(38, 1, 0, 0, 0) == 0  # PR_SET_NO_NEW_PRIVS
assert libc.prctl(22, 2, struct.pack("HP", len(code), ctypes.addressof(program)), 0, 0) == 0  # PR_SET_SECCOMP
os.execve(sys.argv[2], sys.argv[2:], os.environ | {"PATH": sys.argv[1]})
"""


@pytest.fixture
def run(tmp_path):
    """The arguments of a node on a running network."""
    with processes(tmp_path) as start:
        rpc = ready_line(start("chain", "chain", "run", "--in-memory", "--port", "0"))["url"]
        common = "--rpc", rpc, "--listen", "127.0.0.1:0"
        peer = ready_line(start("bootstrap", "bootstrap", "run", *common))["addresses"][0]
        yield "run", *common, "--bootstrap", peer, "--faucet", "--no-mdns", "--no-upnp", "--json"


def test_the_metrics_need_the_key_unless_the_owner_has_opened_a_port(tmp_path, run):
    for name, words in {"default": (), "opened": ("--metrics", "127.0.0.1:0")}.items():
        with (
            started(tmp_path, *run, "--name", name, "--simulated", "0.01", *words) as node,
            httpx2.Client(base_url=ready_line(node)["dashboard"], trust_env=False, timeout=HANG_S) as client,
        ):
            assert client.get("/metrics").status_code == (200 if words else 401)
            assert [client.get(path).status_code for path in ("/dashboard/status", "/dashboard/node")] == [401, 401]
            assert client.get("/health").status_code == 200 and client.get("/ready").status_code in (200, 503)
            headers = {"authorization": f"Bearer {read_key(tmp_path / name)}"}
            assert "cyxnode_balance_micro_cyx" in client.get("/metrics", headers=headers).text


def test_without_a_sandbox_a_node_starts_only_if_its_owner_says_so(tmp_path, run):
    programs = tmp_path / "bin"
    programs.mkdir()
    prefix = sys.executable, "-c", WITHOUT_LANDLOCK, str(programs)
    for cause in ("bwrap is not installed", "bwrap does not run: no user namespaces"):
        with started(tmp_path, *run, prefix=prefix) as node:
            output, errors = node.communicate(timeout=HANG_S)
        (line,) = (line for line in errors.decode().splitlines() if not line.startswith("note: "))
        assert (node.returncode, output) == (2, b"")
        assert line.startswith("error: sandbox: ") and cause in line and "--sandbox none" in line
        (programs / "bwrap").write_text("#!/bin/sh\necho no user namespaces >&2\nexit 1\n")
        (programs / "bwrap").chmod(0o755)
    with started(tmp_path, *run, "--sandbox", "none", "--device", "cpu", prefix=prefix) as node:
        assert ready_line(node)["sandbox"] == "none"
