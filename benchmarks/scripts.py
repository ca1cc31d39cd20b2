"""Measures script jobs on real processes: a group with one node, and a buyer in another home on the same machine.

wall: A TRL script is timed from its command until its adapter is on the buyer's disk and the command has exited, as a
job and with plain Python, twice each and in turns. Both find the model in their caches and use all cores.

first_line: The median time from the command's start until the first line of a script arrives on its standard output.

second_start: The same for a project with a `uv.lock`, whose own package is edited before each job. Its first job
installs the dependencies, and is reported apart. It needs PyPI.

many_files: The time from the command's start until the first line of a script with 50,000 files of about 1 kB, against
`tar` piped into `tar` on the same folder. Every round has new contents, so the node has none of them.

log: A whole `submit script` command whose script prints 100 MB in short lines, against the same script with plain
Python. Both write into a file, for which plain Python buffers its output. A job writes each line to a terminal.

resent: A folder is submitted, its script is edited, and it is submitted again. The group runs in a network namespace,
and every byte on its loopback counts: both directions, headers and the chain. It needs root, iproute2 and nftables.

result: A script writes one large file. The memory of the node with all of its child processes, and that of the buyer's
command, are sampled until the file has arrived. The larger peak counts. Shared pages count once (PSS), and the sum of
the resident sizes (RSS) is reported beside that. It needs 20 GB of free disk space. If it takes over a minute, the peak
includes the process in which a new node measures its throughput, which has about 0.28 GB whatever the result's size.

The first five parts need an otherwise idle machine. Together they all take about a quarter of an hour.

The TRL script is that of `finetuning_parts/wall_clock.py`. `first_line` is the median of seven jobs, after the buyer's
very first. The folder of `resent` has four files of 100 MB and 2,000 of 50 kB. The memory is sampled every 50 ms.
`many_files` and `log` are sums over three rounds, in turns with their references.

    .venv/bin/python benchmarks/scripts.py [--json] [--only PART ...]
"""

from __future__ import annotations

import filecmp
import hashlib
import json
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

import psutil
from quote import DATA, MODEL
from reporting.command import parse_options, report_figures
from uv import find_uv_bin

sys.path.append(str(Path(__file__).parents[1] / "tests"))

from support.network.nat_world import NatWorld, why_not
from support.processes.commands import LOGGED, events, ready_line, started, until

LIMITS = {
    "wall_of_local": 1.05,
    "first_line_s": 3,
    "second_start_s": 5,
    "many_files_of_tar": 3,
    "log_of_local": 2,
    "resent_of_folder": 0.01,
    "result_peak_gb": 0.5,
}
TIMED_PARTS = ("wall", "first_line", "second_start", "many_files", "log")
TRL_SCRIPT = Path(__file__).with_name("finetuning_parts") / "trl_script.py"
WALL_ROUNDS = 2
FIRST_LINE_ROUNDS = 7
RATIO_ROUNDS = 3
FILES_PER_FOLDER = 500
LARGE_FILES = 4  # Together they are four fifths of the folder.
SMALL_FILE_BYTES = 50_000
SAMPLE_INTERVAL_S = 0.05
CREATE = ("network", "create", "--host", "127.0.0.1", "--listen", "127.0.0.1", "--peer-port", "0", "--rpc-port", "0")
# Naming a host also allows a mirror at a private address.
HOSTS = [f"--script-host={host}" for host in ("huggingface.co", "pypi.org", "files.pythonhosted.org")]
UP = ("up", "--yes", "--skip-checks", "--no-mdns", "--listen", "127.0.0.1:0", *HOSTS)
PYPROJECT = """
[project]
name = "study"
version = "0.1.0"
requires-python = ">=3.11"
dependencies = ["einops", "hydra-core", "lightning", "numpy", "torch"]

[build-system]
requires = ["hatchling"]
build-backend = "hatchling.build"
"""
LOG_SCRIPT = """
import sys
for step in range(int(sys.argv[1]) // 40):
    print(f"step {step:09d} loss {1 / (1 + step):.8f} lr 0.001")
"""
RESULT_SCRIPT = """
import hashlib, os, sys
digest = hashlib.sha256()
with open("weights.bin", "wb") as file:
    for _ in range(int(sys.argv[1])):
        block = os.urandom(1_000_000)
        digest.update(block)
        file.write(block)
print(digest.hexdigest())
"""


@dataclass(frozen=True)
class Group:
    """A running node, and a buyer whose scripts it allows. `project` is the folder that the buyer submits."""

    node: psutil.Process
    node_log: Path
    buyer_home: Path
    project: Path
    prefix: Sequence[str]

    @contextmanager
    def submitting(self, script: str, *arguments: str) -> Iterator[subprocess.Popen[bytes]]:
        """Start `submit script`. When the context ends, wait for the command, which must succeed."""
        log = self.buyer_home / "submit.log"
        shutil.rmtree(self.buyer_home / "results", ignore_errors=True)
        command = ("submit", "script", str(self.project / script), "--output", str(self.buyer_home / "results"))
        with started(self.buyer_home, *command, *arguments, log=log, prefix=self.prefix) as process:
            yield process
            process.communicate()
        if process.returncode:
            raise RuntimeError(f"the job has failed:\n{log.read_text()}")

    def run(self, script: str, *arguments: str) -> float:
        """Run a job, and return its command's seconds."""
        start_s = time.monotonic()
        with self.submitting(script, *arguments):
            pass
        return time.monotonic() - start_s

    def time_first_line(self, script: str, expected_line: str, *arguments: str) -> float:
        """Run a job, and return the seconds until the script's first line. The node's own lines do not count."""
        start_s = time.monotonic()
        with self.submitting(script, *arguments) as process:
            has_arrived = any(line.decode().strip() == expected_line for line in process.stdout)
            elapsed_s = time.monotonic() - start_s
        if not has_arrived:
            raise RuntimeError(f"the script has not printed {expected_line!r}")
        return elapsed_s

    def result_file(self, name: str) -> Path:
        """Return a file of the last job's result."""
        (path,) = (self.buyer_home / "results").glob(f"*.files/{name}")
        return path

    def wait_for_speed_test(self) -> None:
        """Wait for the speed test that a new node runs after an idle minute, which would disturb a timing."""
        until(lambda: events(self.node_log, "speed measured"), "the machine is idle")

    def loopback_bytes(self) -> int:
        """Return how many bytes the loopback interface of the node's network namespace has carried."""
        counters = Path(f"/proc/{self.node.pid}/net/dev").read_text().partition(" lo:")[2]
        return int(counters.split()[0])


@contextmanager
def new_group(prefix: Sequence[str] = ()) -> Iterator[Group]:
    """Start a group in new homes. `prefix` is put in front of each command, to run it in a namespace."""
    with tempfile.TemporaryDirectory(prefix="cyxnode-bench-") as root, ExitStack() as stack:
        desktop, laptop, project = (Path(root, name) for name in ("desktop", "laptop", "project"))
        for folder in (desktop, laptop, project):
            folder.mkdir()

        def start(home: Path, *arguments: str) -> subprocess.Popen[bytes]:
            log = home / f"{arguments[0]}.log"
            return stack.enter_context(started(home, *LOGGED, *arguments, "--json", log=log, prefix=prefix))

        invite = ready_line(start(desktop, *CREATE))["invite"]
        start(laptop, "network", "join", invite).communicate()
        fingerprint = json.loads(start(laptop, "network", "show").communicate()[0])["home"]["fingerprint"]
        node = start(desktop, *UP, "--scripts-from", f"laptop:{fingerprint}")
        ready_line(node)
        yield Group(psutil.Process(node.pid), desktop / "up.log", laptop, project, prefix)


@contextmanager
def isolated_group() -> Iterator[Group]:
    """Start a group whose loopback interface carries no other traffic."""
    if reason := why_not():
        raise SystemExit(reason)
    with closing(NatWorld()) as world:
        world.public("group", "11.0.0.1")
        with new_group(world.command("group")) as group:
            yield group


def measure_wall(group: Group) -> dict[str, float]:
    """Return the time of the TRL script as a job against its time with plain Python, and the mean seconds of both."""
    script = shutil.copy(TRL_SCRIPT, group.project)
    shutil.copy(DATA, group.project / "chats.jsonl")
    (group.project / "one_chat.jsonl").write_text(DATA.read_text().splitlines()[0])
    hub_options = [f"--env={name}" for name in os.environ if name.startswith("HF_HUB_")]

    def time_both(data: str) -> tuple[float, float]:
        start_s = time.monotonic()
        command = [sys.executable, script, MODEL, data, group.project.with_name("adapter")]
        subprocess.run(command, cwd=group.project, stdout=sys.stderr, check=True)
        local_s = time.monotonic() - start_s
        job_s = group.run(TRL_SCRIPT.name, *hub_options, "--", MODEL, data, "adapter")
        group.result_file("adapter/adapter_model.safetensors")
        return local_s, job_s

    time_both("one_chat.jsonl")  # Both caches get the model.
    local_times_s, job_times_s = zip(*(time_both("chats.jsonl") for _ in range(WALL_ROUNDS)), strict=True)
    return {
        "wall_of_local": sum(job_times_s) / sum(local_times_s),
        "wall_s": statistics.mean(job_times_s),
        "local_wall_s": statistics.mean(local_times_s),
    }


def measure_first_line(group: Group, rounds: int = FIRST_LINE_ROUNDS) -> dict[str, float]:
    """Return the median seconds until a script's first line, and those of a buyer's very first job."""
    (group.project / "hello.py").write_text("print('hello')")
    times_s = [group.time_first_line("hello.py", "hello") for _ in range(1 + rounds)]
    return {"first_line_s": statistics.median(times_s[1:]), "first_job_first_line_s": times_s[0]}


def measure_second_start(group: Group, rounds: int = FIRST_LINE_ROUNDS) -> dict[str, float]:
    """Return the median seconds until the first line of a locked project after an edit, and those of its first job."""
    (group.project / "pyproject.toml").write_text(PYPROJECT)
    (group.project / "train.py").write_text("import einops, study\nprint(study.EDIT)")
    (package := group.project / "src" / "study").mkdir(parents=True)
    subprocess.run([find_uv_bin(), "lock", "--quiet", f"--python={sys.executable}"], cwd=group.project, check=True)
    times_s = []
    for number in range(1 + rounds):
        (package / "__init__.py").write_text(f"EDIT = 'edit {number}'")
        times_s.append(group.time_first_line("train.py", f"edit {number}"))
    return {"second_start_s": statistics.median(times_s[1:]), "first_start_s": times_s[0]}


def measure_many_files(group: Group, count: int = 50_000, rounds: int = RATIO_ROUNDS) -> dict[str, float]:
    """Return the time until a script with many small files starts against that of tar, and the mean seconds of both."""
    (group.project / "count.py").write_text("import os\nprint(os.path.exists('data/0/0.txt'))")
    job_s = 0.0
    tar_s = 0.0
    for round_number in range(rounds):
        for number in range(count):
            (folder := group.project / "data" / str(number // FILES_PER_FOLDER)).mkdir(parents=True, exist_ok=True)
            (folder / f"{number}.txt").write_text(os.urandom(100 + number % 500).hex(" ", 3))
        (copy := group.project.with_name(f"copy-{round_number}")).mkdir()
        os.sync()
        start_s = time.monotonic()
        subprocess.run(["sh", "-c", 'tar -C "$0" -c . | tar -C "$1" -x', group.project, copy], check=True)
        tar_s += time.monotonic() - start_s
        os.sync()
        job_s += group.time_first_line("count.py", "True", "--yes")
    return {"many_files_of_tar": job_s / tar_s, "many_files_s": job_s / rounds, "tar_s": tar_s / rounds}


def measure_log(group: Group, log_bytes: int = 100_000_000, rounds: int = RATIO_ROUNDS) -> dict[str, float]:
    """Return the time of a job that prints a lot against that of plain Python, and the mean seconds of both."""
    (script := group.project / "talk.py").write_text(LOG_SCRIPT)
    local_output = group.project.with_name("local.txt")
    job_output = group.project.with_name("job.txt")
    default_variables = {name: value for name, value in os.environ.items() if name != "PYTHONUNBUFFERED"}
    job_s = 0.0
    local_s = 0.0
    for _ in range(rounds):
        start_s = time.monotonic()
        with local_output.open("wb") as file:
            subprocess.run([sys.executable, script, str(log_bytes)], stdout=file, env=default_variables, check=True)
        local_s += time.monotonic() - start_s
        start_s = time.monotonic()
        with job_output.open("wb") as file, group.submitting(script.name, "--", str(log_bytes)) as process:
            shutil.copyfileobj(process.stdout, file)
        job_s += time.monotonic() - start_s
        if not filecmp.cmp(local_output, job_output, shallow=False):
            raise RuntimeError("the job's output is not what the script has printed")
    return {"log_of_local": job_s / local_s, "log_s": job_s / rounds, "local_log_s": local_s / rounds}


def measure_resent(group: Group, folder_bytes: int = 500_000_000) -> dict[str, float]:
    """Return the traffic of a folder's first job and of its job after an edit, against the folder's size."""
    small_files = folder_bytes // 5 // SMALL_FILE_BYTES
    sizes = [folder_bytes * 4 // 5 // LARGE_FILES] * LARGE_FILES + [SMALL_FILE_BYTES] * small_files
    for number, size in enumerate(sizes):
        (group.project / f"{number}.bin").write_bytes(os.urandom(size))
    figures = {}
    for name in ("sent_of_folder", "resent_of_folder"):
        (group.project / "edited.py").write_text(f"open('{name}', 'w')")
        start_bytes = group.loopback_bytes()
        group.run("edited.py")
        figures[name] = (group.loopback_bytes() - start_bytes) / sum(sizes)
        group.result_file(name)
    return figures


def measure_result(group: Group, result_mb: int = 5_000) -> dict[str, float]:
    """Return the peak memory of the node and of the buyer for a large result, and the larger of the two."""
    (group.project / "write.py").write_text(RESULT_SCRIPT)
    node_bytes = 0
    buyer_bytes = 0
    rss_bytes = 0
    with group.submitting("write.py", "--", str(result_mb)) as process:
        buyer = psutil.Process(process.pid)
        while process.poll() is None:
            node_pss_bytes, node_rss_bytes = _memory_bytes(group.node)
            buyer_pss_bytes, buyer_rss_bytes = _memory_bytes(buyer)
            node_bytes = max(node_bytes, node_pss_bytes)
            buyer_bytes = max(buyer_bytes, buyer_pss_bytes)
            rss_bytes = max(rss_bytes, node_rss_bytes, buyer_rss_bytes)
            time.sleep(SAMPLE_INTERVAL_S)
        digest = process.stdout.read().decode().strip()
    with group.result_file("weights.bin").open("rb") as file:
        if hashlib.file_digest(file, "sha256").hexdigest() != digest:
            raise RuntimeError("the file that has arrived is not the one that the script wrote")
    return {
        "result_peak_gb": max(node_bytes, buyer_bytes) / 1e9,
        "result_peak_rss_gb": rss_bytes / 1e9,
        "node_peak_gb": node_bytes / 1e9,
        "buyer_peak_gb": buyer_bytes / 1e9,
    }


def _memory_bytes(parent: psutil.Process) -> tuple[int, int]:
    """Return the summed PSS and the summed RSS of a process and its descendants."""
    pss_bytes = 0
    rss_bytes = 0
    with suppress(psutil.NoSuchProcess):
        for process in (parent, *parent.children(recursive=True)):
            with suppress(psutil.NoSuchProcess):
                resident_bytes = process.memory_info().rss
                try:
                    pss_bytes += process.memory_full_info().pss
                except psutil.AccessDenied:  # A sandbox's supervisor hides its mappings.
                    pss_bytes += resident_bytes
                rss_bytes += resident_bytes
    return pss_bytes, rss_bytes


def main() -> int:
    """Print and store the figures. Return 1 if a target is missed."""
    parts = {
        "wall": (measure_wall, new_group),
        "first_line": (measure_first_line, new_group),
        "second_start": (measure_second_start, new_group),
        "many_files": (measure_many_files, new_group),
        "log": (measure_log, new_group),
        "resent": (measure_resent, isolated_group),
        "result": (measure_result, new_group),
    }
    options = parse_options(__doc__, parts)
    figures: dict[str, float] = {}
    for name in options.only:
        measure, start_group = parts[name]
        with start_group() as group:
            if name in TIMED_PARTS:
                group.wait_for_speed_test()
            figures |= measure(group)
    return report_figures("scripts", figures, {}, LIMITS, as_json=options.json)


if __name__ == "__main__":
    sys.exit(main())
