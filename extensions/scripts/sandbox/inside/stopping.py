"""Sends SIGTERM to a script's processes, once each, in the order that lets a trainer save.

Signalling all of them kills the DataLoader's workers, and with them the trainer. Signalling only the first fails too:
a shell with a trap passes nothing on, torchrun and accelerate signal the workers as well, and make deletes its target.

    bash run.sh                  3. a wrapper, when the trainers and wrappers below it have ended
    ├── torchrun                 2. another wrapper
    │   └── python train.py      1. a trainer: the topmost process that handles SIGTERM, and is no known launcher
    │       └── pt_data_worker   4. any other process, when it has become an orphan
    └── tee train.log            5. an orphan that reads a pipe, unless it ends by itself within DRAIN_S

Without a trainer, the first process gets the signal, and the others follow as orphans.

A shell is frozen while its trainer saves, or it would go on to its next command. Other wrappers must keep running,
since they relay output or hold the ranks' store. They are frozen when their first trainer exits, before they can kill
the others.
"""

from __future__ import annotations

import signal
from collections import defaultdict
from collections.abc import Mapping

from .processes import SUPERVISOR_PID, Process, read_process, read_processes, send_signal

POLL_S = 0.005  # of the trainers; torchrun looks at them every 0.1 s
SCAN_INTERVAL_S = 0.05  # of all processes
DRAIN_S = 2.0  # for `tee` and its like to write their last lines


class Stop:
    """A stop in progress. `advance` must be called every POLL_S, until no process is left."""

    def __init__(self, *, is_everyone_signalled: bool) -> None:
        self._signalled = set(read_processes() if is_everyone_signalled else ())
        self._wrappers = dict[int, set[int]]()  # the trainers and wrappers below each one that is not signalled yet
        self._frozen = set[int]()
        self._next_scan_s = 0.0
        self._drained_at_s = 0.0
        self.has_killed_make = False

    def advance(self, now_s: float) -> None:
        for pid, awaited in self._wrappers.items():
            if pid not in self._frozen and not all(map(read_process, awaited)):
                self._freeze(pid)
        if now_s >= self._next_scan_s:
            self._next_scan_s = now_s + SCAN_INTERVAL_S
            self._scan(now_s)

    def _scan(self, now_s: float) -> None:
        processes = read_processes()
        children = defaultdict[int, list[Process]](list)
        for process in processes.values():
            children[process.parent_pid].append(process)
        for pid, awaited in list(self._wrappers.items()):
            if pid not in processes:
                del self._wrappers[pid]
            elif awaited.isdisjoint(processes):
                self._terminate(processes[pid])
            elif pid in self._frozen:
                self._freeze(pid)  # again, because systemd sends SIGCONT after its own signal
        orphans = []
        for root in children[SUPERVISOR_PID]:
            if root.pid in self._signalled or root.pid in self._wrappers:
                continue
            if trainers := self._find_trainers(root, children):
                self._stop_trainers(trainers, processes)
            else:
                orphans.append(root)
        is_saving = bool(self._wrappers) or not self._signalled.isdisjoint(processes)
        if is_saving or not self._drained_at_s:
            self._drained_at_s = now_s + DRAIN_S
        for orphan in orphans:
            is_due = now_s >= self._drained_at_s if orphan.reads_pipe else orphan.handles_sigterm or not is_saving
            if is_due:
                self._terminate(orphan)

    def _find_trainers(self, root: Process, children: Mapping[int, list[Process]]) -> list[Process]:
        trainers = []
        candidates = [(root, False)]
        while candidates:
            process, is_below_trap = candidates.pop()
            if process.pid in self._signalled or process.is_data_loader:
                continue
            is_launcher = process.is_launcher(children[process.pid])
            if process.handles_sigterm and not is_launcher:
                trainers.append(process)
            elif is_launcher or not is_below_trap:  # A trap may have another way to make this program save.
                is_below_trap |= process.handles_sigterm and process.is_shell
                candidates += [(child, is_below_trap) for child in children[process.pid]]
        return trainers

    def _stop_trainers(self, trainers: list[Process], processes: Mapping[int, Process]) -> None:
        for trainer in trainers:
            below = {trainer.pid}
            process = trainer
            while process.parent_pid != SUPERVISOR_PID:
                process = processes[process.parent_pid]
                self._wrappers.setdefault(process.pid, set()).update(below)
                below.add(process.pid)
        for pid in sorted(self._wrappers.keys() & processes.keys()):
            if processes[pid].is_shell or processes[pid].is_make:
                self._freeze(pid)
        for trainer in trainers:
            self._terminate(trainer)

    def _freeze(self, pid: int) -> None:
        self._frozen.add(pid)
        send_signal(pid, signal.SIGSTOP)

    def _terminate(self, process: Process) -> None:
        self._signalled.add(process.pid)
        self._wrappers.pop(process.pid, None)
        if process.is_make:  # At SIGTERM it would delete its target, which may be the checkpoint.
            self.has_killed_make = True
            send_signal(process.pid, signal.SIGKILL)
        else:
            send_signal(process.pid, signal.SIGTERM)
            send_signal(process.pid, signal.SIGCONT)
