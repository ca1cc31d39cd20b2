"""Finds the processes that tests have started, reads their stacks without ending them, and kills them.

A Python child that inherits the environment loads `child_startup/sitecustomize.py`, and writes its stacks to a file
when it is signalled. That needs no privilege. Any other Python child, such as one in a sandbox, is read by py-spy,
which needs permission to use ptrace.
"""

import os
import shutil
import signal
import subprocess
import sysconfig
from contextlib import suppress
from pathlib import Path
from time import monotonic, sleep

import psutil

STACKS_VARIABLE = "TEST_STACKS_FILE"  # Its value is unique to a test process, so it also identifies orphans.
STARTUP_FOLDER = str(Path(__file__).with_name("child_startup"))
ANSWER_MAX_S = 20.0  # for one process to show its stacks, or to end
POLL_S = 0.05


def prepare_children(stacks_file: Path) -> None:
    """Set the environment so that Python processes started from now on can write their stacks to `stacks_file`."""
    stacks_file.touch()
    os.environ[STACKS_VARIABLE] = str(stacks_file)
    folders = [folder for folder in os.environ.get("PYTHONPATH", "").split(os.pathsep) if folder]
    if STARTUP_FOLDER not in folders:
        os.environ["PYTHONPATH"] = os.pathsep.join([*folders, STARTUP_FOLDER])


def heirs(stacks_file: Path) -> set[psutil.Process]:
    """Return the processes that have inherited `stacks_file`, even if their parent has ended, and their descendants."""
    processes = set()
    for pid in set(psutil.pids()) - {os.getpid()}:
        with suppress(psutil.Error):  # It has ended, or it belongs to another user.
            process = psutil.Process(pid)
            if process.environ().get(STACKS_VARIABLE) == str(stacks_file):
                processes.update([process, *process.children(recursive=True)])
    return processes


def descendants(stacks_file: Path) -> set[psutil.Process]:
    """Return the running processes that this one has started, directly or not."""
    return set(filter(_is_running, heirs(stacks_file).union(psutil.Process().children(recursive=True))))


def without_families(processes: set[psutil.Process], spared_pids: set[int]) -> set[psutil.Process]:
    """Return `processes` without the spared ones and their descendants.

    The resource tracker of `multiprocessing` is always spared, since it serves all later tests.
    """
    remainder = set(processes)
    for process in processes:
        with suppress(psutil.NoSuchProcess):
            if process.pid in spared_pids or "multiprocessing.resource_tracker" in " ".join(process.cmdline()):
                remainder -= {process, *process.children(recursive=True)}
    return remainder


def kill(processes: set[psutil.Process]) -> None:
    """Kill the processes and wait for their end. Their exit codes are left for their parents to collect."""
    for process in processes:
        with suppress(psutil.NoSuchProcess, psutil.AccessDenied):
            process.kill()
    deadline = monotonic() + ANSWER_MAX_S
    while any(map(_is_running, processes)) and monotonic() < deadline:
        sleep(POLL_S)


def describe(process: psutil.Process, stacks_file: Path) -> str:
    """Return the command line of a process and, if it runs Python, its stacks."""
    try:
        heading = f"Process {process.pid} (parent {process.ppid()}, {process.status()}): {' '.join(process.cmdline())}"
        if not _runs_python(process):
            return f"{heading}\n"
        return f"{heading}\n{_signalled_stacks(process, stacks_file) or _spied_stacks(process)}"
    except psutil.Error as error:
        return f"Process {process.pid}: {error}\n"


def _is_running(process: psutil.Process) -> bool:
    try:
        return process.is_running() and process.status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False


def _runs_python(process: psutil.Process) -> bool:
    try:
        return "python" in Path(process.exe()).name.lower()
    except psutil.AccessDenied:
        return "python" in process.name().lower()


def _signalled_stacks(process: psutil.Process, stacks_file: Path) -> str:
    """Return what the process writes when it is signalled, or nothing if it cannot answer."""
    try:
        has_handler = any(file.path == str(stacks_file) for file in process.open_files())
    except psutil.AccessDenied:
        return ""
    if not has_handler or process.status() == psutil.STATUS_STOPPED:  # Without a handler, the signal would kill it.
        return ""
    with stacks_file.open(errors="replace") as file:
        file.seek(0, os.SEEK_END)
        process.send_signal(signal.SIGUSR2)
        stacks = ""
        deadline = monotonic() + ANSWER_MAX_S
        while monotonic() < deadline:
            sleep(POLL_S)
            is_busy = process.status() == psutil.STATUS_RUNNING  # It may be waiting for the CPU in mid-line.
            addition = file.read()
            stacks += addition
            if stacks and not addition and (stacks.endswith("\n") or not is_busy):
                break
    return stacks


def _spied_stacks(process: psutil.Process) -> str:
    program = shutil.which("py-spy", path=sysconfig.get_path("scripts")) or shutil.which("py-spy")
    if program is None:
        return "  No stacks: the process cannot write them itself, and py-spy is not installed.\n"
    command = [program, "dump", "--nonblocking", "--full-filenames", "--pid", str(process.pid)]
    try:
        result = subprocess.run(command, capture_output=True, errors="replace", timeout=ANSWER_MAX_S, check=False)
    except subprocess.TimeoutExpired:
        return f"  No stacks: py-spy did not answer within {ANSWER_MAX_S:g} s.\n"
    if result.returncode:
        reason = result.stderr.strip().partition("\n")[0]
        return f"  No stacks: py-spy, which needs permission to use ptrace, failed: {reason}\n"
    return result.stdout.partition("\n\n")[2]  # without its own heading
