"""Builds the web app from `web/` into `node/status/page/static/`, with Vite on Deno. Neither needs Node.

    python -m cyxnode.node.status.page.bundle

Only a checkout has the sources; a wheel holds the finished page. This module imports nothing of cyxnode, because the
wheel's build hook runs it before cyxnode is installed.

The page records a hash of its sources, and a checkout rebuilds it when that differs. An outdated page is never served
or packaged, since it may not match the routes.

In a clone, to see a change, reload the page: the server rebuilds it. `make page` prints the errors of a failed build.
To add a library, run `../.venv/bin/deno add npm:NAME` in `web/`.
"""

from __future__ import annotations

import hashlib
import json
import os
import shutil
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path

BUILD_INPUTS = ("deno.lock", "index.html", "package.json", "tsconfig.json", "vite.config.ts")  # besides `src/`
DIGEST_FILE = "sources.sha256"
STEP_TIMEOUT_S = 600
FAILURE_LINES = 20
# The system's certificates are needed behind a proxy that inspects TLS.
DENO_DEFAULTS = {"DENO_NO_UPDATE_CHECK": "1", "DENO_TLS_CA_STORE": "mozilla,system", "NO_COLOR": "1"}


class BundleError(Exception):
    """The page could not be built."""

    def __init__(self, problem: str, fix: str) -> None:
        super().__init__(f"{problem} (fix: {fix})")
        self.problem = problem
        self.fix = fix


@dataclass(frozen=True, slots=True)
class Bundle:
    """The built page of the checkout or installed package at `root`."""

    root: Path = Path(__file__).resolve().parents[3]

    @property
    def folder(self) -> Path:
        return self.root / "node" / "status" / "page" / "static"

    @property
    def has_sources(self) -> bool:
        return (self.root / "web" / "package.json").is_file()

    def is_current(self) -> bool:
        """Return whether the page is complete and, in a checkout, was built from the present sources."""
        try:
            built_digest = (self.folder / DIGEST_FILE).read_text("ascii")
            return not self.has_sources or built_digest == _digest(self._read_sources())
        except OSError:
            return False

    def build(self) -> None:
        """Build the page unless it is current. Of several processes, one builds and the others wait for it."""
        if self.is_current():
            return
        if not self.has_sources:
            raise BundleError(
                "cyxnode was installed without its web page",
                "install it again while npm's registry is reachable, or install a wheel built on another machine",
            )
        deno = _find_deno()
        from filelock import FileLock  # the build hook installs it only for an outdated page

        work = self.root / "build" / "web"
        try:
            work.mkdir(parents=True, exist_ok=True)
            with FileLock(work / "lock"), tempfile.TemporaryDirectory(dir=work, ignore_cleanup_errors=True) as copy:
                if not self.is_current():
                    self._build_in(Path(copy), deno)
        except OSError as error:
            fix = "run `python -m cyxnode.node.status.page.bundle` as a user who can write to the checkout"
            raise BundleError(f"the web page could not be built: {error}", fix) from error

    def _read_sources(self) -> dict[str, bytes]:
        web = self.root / "web"
        paths = [*(web / name for name in BUILD_INPUTS), *(web / "src").rglob("[!.]*")]
        return {path.relative_to(web).as_posix(): path.read_bytes() for path in paths if path.is_file()}

    def _build_in(self, copy: Path, deno: str) -> None:
        """Build from a copy of the sources, so that the digest stays true if they are edited meanwhile."""
        sources = self._read_sources()
        for name, content in sources.items():
            (copy / name).parent.mkdir(parents=True, exist_ok=True)
            (copy / name).write_bytes(content)
        download_fix = "try again while npm's registry is reachable, or name a mirror in NPM_CONFIG_REGISTRY"
        _run([deno, "install", "--quiet", "--frozen", "--lockfile-only"], copy, download_fix)
        # The lock file is now known to pin everything. Even with `--prod`, Deno would download the linters in it.
        package = json.loads(sources["package.json"]) | {"devDependencies": {}}
        (copy / "package.json").write_text(json.dumps(package), "ascii")
        _run([deno, "install", "--quiet"], copy, download_fix)
        _run([deno, "run", "--quiet", "-A", "npm:vite", "build", "--logLevel", "error"], copy, "correct it in web/")
        self._publish(copy / "dist", _digest(sources))

    def _publish(self, output: Path, digest: str) -> None:
        """Replace the page file by file, in an order that never lets `index.html` name a missing asset."""
        names = [path.relative_to(output) for path in output.rglob("*") if path.is_file()]
        (self.folder / DIGEST_FILE).unlink(missing_ok=True)
        for name in sorted(names, key=lambda name: name.suffix == ".html"):
            (self.folder / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.move(output / name, self.folder / name)
        for path in list(self.folder.rglob("*")):
            if path.is_file() and path.relative_to(self.folder) not in names:
                path.unlink()
        (self.folder / DIGEST_FILE).write_text(digest, "ascii")


def _digest(sources: dict[str, bytes]) -> str:
    lines = (f"{hashlib.sha256(content).hexdigest()} {name!a}\n" for name, content in sorted(sources.items()))
    return hashlib.sha256("".join(lines).encode()).hexdigest()


def _find_deno() -> str:
    try:
        from deno import find_deno_bin

        return str(find_deno_bin())
    except (ImportError, FileNotFoundError):
        # In pip's isolated build environment, the program is only on the PATH.
        if program := shutil.which("deno"):
            return program
    fix = "run `python -m cyxnode.install`; where Deno has no wheel, put your system's `deno` on the PATH"
    raise BundleError("the web page cannot be built without Deno", fix)


def _run(command: list[str], folder: Path, fix: str) -> None:
    try:
        process = subprocess.run(
            command,
            cwd=folder,
            env=DENO_DEFAULTS | dict(os.environ) | {"NODE_ENV": "production"},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            timeout=STEP_TIMEOUT_S,
            check=False,
        )
    except subprocess.TimeoutExpired:
        raise BundleError(f"the web page was not built within {STEP_TIMEOUT_S} s", fix) from None
    if process.returncode:
        output = process.stdout.decode(errors="replace")
        lines = [line for line in output.splitlines() if line.strip() and not line.lstrip().startswith("at ")]
        reason = "\n".join(lines[:FAILURE_LINES]) or f"Deno ended with code {process.returncode}"
        raise BundleError(f"the web page could not be built: {reason}", fix)


if __name__ == "__main__":
    try:
        Bundle().build()
    except BundleError as failure:
        sys.exit(str(failure))
