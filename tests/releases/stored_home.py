"""Opens the home that a release has stored, with the commands and gateway requests that its `checks.json` lists.

A check has `what` it opens and one action: `run` (a command that ends), `serve` (one that stays up), `python` (a
program) or `ask` (a request to the gateway, or with `:PORT/path` to that port). `gives` has the values that the release
gave, apart from the keys in `without`. From the day in `until` on, the right outcome is a refusal that contains `then`.
A release's `programs/` replaces the programs in its archive.

Checks with `opened_at` resume a whole network with an open contract. Its signed invite names ports and its nodes forget
a result after seven days, so they run in a network namespace of their own, with the clock set to that Unix time.

An archive and a recorded value never change. If a command or a route is replaced, its check is rewritten to prove the
same. stored_values.py compares the values.

`stored.tar.gz` holds `home/` and the files that the checks name. The release wrote it with CYXNODE_HOME set to
/proc/self/cwd/home. All keys in it were made for these tests and hold play money only.
"""

import json
import os
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile
import time
from contextlib import ExitStack, chdir, closing
from datetime import date
from hashlib import sha256
from pathlib import Path
from unittest.mock import patch

import httpx
import pytest

from cyxnode.ledger.identity_journal import open_node_journal
from cyxnode.ledger.local.chain import LocalChain
from cyxnode.protocol import stored
from cyxnode.scheduler.peers.known import PREFIX, KnownPeer
from support.harness.archives import DATA_ONLY
from support.harness.patience import HANG_S
from support.processes import commands

RECORDED_CWD = "/proc/self/cwd/"  # journals hold absolute paths, so the release ran with its home under this one
LISTENING = re.compile(r"127\.0\.0\.1:(\d+)")
ISOLATED = ["unshare", "--user", "--map-root-user", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh"]
SHIFTED_CLOCK = """import time
real_ns = time.time_ns
time.time_ns = lambda: real_ns() - {}
time.time = lambda: time.time_ns() / 1e9
"""


class StoredHome:
    """An unpacked copy in the working directory, and the processes that serve it."""

    def __init__(self, folder, gateway_key, stack, isolated):
        self.folder = folder
        self.home = folder / "home"
        self.gateway_key = gateway_key
        self.stack = stack
        self.urls = {}
        self.isolated = isolated
        limits = httpx.Limits(max_keepalive_connections=0)
        self._http = stack.enter_context(httpx.Client(timeout=HANG_S, limits=limits, trust_env=False))
        self._plain_environment = commands.environment
        stack.enter_context(patch.object(commands, "environment", self._environment))

    def _environment(self, home):
        found = self._plain_environment(home)
        if self.isolated:
            del found["CYXNODE_ALLOW_BATTERY"]  # these homes have stored it, and `config show` names its source
        return found | ({"CYXNODE_RPC": self.urls["chain"]} if "chain" in self.urls else {})

    def outcome(self, check):
        (action,) = check.keys() & {"run", "serve", "python", "ask"}
        return self._comparable(getattr(self, action)(check, *check[action]), check.get("without", ()))

    def run(self, check, *arguments):
        rpc = self.urls.get("chain", "")
        done = commands.in_process(self.home, *(word.replace("{rpc}", rpc) for word in arguments))
        if "until" in check and done.returncode and date.today().isoformat() >= check["until"]:
            assert check["then"] in done.stderr
            return check["gives"]
        assert done.returncode == 0, f"{check['what']}: {done.stderr}"
        return [json.loads(line) for line in done.stdout.splitlines()] if "--json" in arguments else []

    def python(self, check, *arguments):
        environment = commands.environment(self.home)
        done = subprocess.run([sys.executable, *arguments], env=environment, capture_output=True, timeout=2 * HANG_S)
        assert done.returncode == 0, f"{check['what']}: {done.stderr.decode()}"
        return [json.loads(line) for line in done.stdout.splitlines()]

    def serve(self, check, command, *arguments):
        """Unless isolated, on a free port instead of the recorded one, which may belong to something else here."""
        recorded_ports = []
        if not self.isolated:
            recorded_ports = LISTENING.findall(" ".join(arguments))
            arguments = [LISTENING.sub("127.0.0.1:0", word) for word in arguments]
            if command != "chain":
                self._forget_peers()
        log = self.folder / (re.sub(r"\W+", "-", check["what"]) + ".log")
        process = self.stack.enter_context(commands.started(self.home, command, *arguments, "--json", log=log))
        try:
            ready = commands.ready_line(process)
        except AssertionError:
            raise AssertionError(f"{check['what']}: {log.read_text()}") from None
        self.urls[command] = ready.get("url")
        for port in recorded_ports:
            ready = json.loads(re.sub(r"/tcp/\d+/", f"/tcp/{port}/", json.dumps(ready)))
        return ready

    def _forget_peers(self):
        """Read the peers that the journals remember, then drop them, so that their old ports are not dialled."""
        if "bootstrap" in self.urls:
            return
        for path in self.home.glob("*/journal"):
            with closing(open_node_journal(path)) as journal:
                for key, value in list(journal.items(PREFIX)):
                    assert PREFIX + stored.decode(value, KnownPeer, "a known peer").node == key
                    journal.put(key, b"")

    def ask(self, check, method, path, body=None):
        key = (self.home / "dashboard.key").read_text().strip() if "/dashboard/" in path else self.gateway_key
        headers = {"x-api-key": key}
        url = ("http://127.0.0.1" if path.startswith(":") else self.urls["gateway"]) + path
        response = self._http.request(method, url, json=body, headers=headers)
        assert response.is_success, f"{check['what']}: {response.text}"
        try:
            return response.json()
        except ValueError:
            return _digest(response.content)

    def _comparable(self, value, without):
        """Replace file paths with digests, so that the output does not depend on the copy's location."""
        match value:
            case dict():
                return {key: self._comparable(one, without) for key, one in value.items() if key not in without}
            case list():
                return [self._comparable(one, without) for one in value]
            case str() if value.startswith((RECORDED_CWD, f"{self.folder}/")):
                path = self.folder / value.removeprefix(RECORDED_CWD)
                return _digest(path.read_bytes()) if path.is_file() else os.path.relpath(path, self.folder)
        return value


def _digest(data):
    return f"sha256 {sha256(data).hexdigest()}"


def unpack(release, folder):
    with tarfile.open(release / "stored.tar.gz") as archive:
        archive.extractall(folder, **DATA_ONLY)


def open_chain(folder):
    """Open a stored chain without the upgrade at start-up."""
    return closing(LocalChain(os.urandom, now_unix_s=0, path=folder / "chain"))


def outcomes(release, checks, folder):
    """Each check with what it gives today."""
    if "opened_at" not in checks:
        return _outcomes_here(release, checks, folder)
    if subprocess.run([*ISOLATED, "true"], capture_output=True).returncode:
        pytest.skip("needs `ip` and unprivileged network namespaces")
    (clock := folder / ".clock").mkdir()
    (clock / "sitecustomize.py").write_text(SHIFTED_CLOCK.format(time.time_ns() - checks["opened_at"] * 10**9))
    paths = [str(clock), str(Path(commands.__file__).parents[2]), os.environ.get("PYTHONPATH")]
    environment = os.environ | {"PYTHONPATH": os.pathsep.join(filter(None, paths))}
    subprocess.run([*ISOLATED, sys.executable, "-m", __name__, release, folder], env=environment, check=True)
    return json.loads((folder / "outcomes.json").read_text())


def _outcomes_here(release, checks, folder):
    unpack(release, folder)
    if (release / "programs").exists():
        shutil.copytree(release / "programs", folder / "programs", dirs_exist_ok=True)
    with chdir(folder), ExitStack() as stack:
        home = StoredHome(folder, checks.get("gateway_key", ""), stack, isolated="opened_at" in checks)
        return [(check, home.outcome(check)) for stage in checks["stages"] for check in stage]


def record(release):
    checks = json.loads((release / "checks.json").read_text())
    with tempfile.TemporaryDirectory() as folder:
        found = outcomes(release, checks, Path(folder).resolve())
    for check, (_, now) in zip((check for stage in checks["stages"] for check in stage), found, strict=True):
        check.setdefault("gives", now)
    (release / "checks.json").write_text(json.dumps(checks, indent=1) + "\n")


if __name__ == "__main__":
    release, folder = map(Path, sys.argv[1:])
    found = _outcomes_here(release, json.loads((release / "checks.json").read_text()), folder)
    (folder / "outcomes.json").write_text(json.dumps(found))
