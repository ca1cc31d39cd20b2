"""A simulated group whose providers run scripts in virtual time. Only the sandbox and the consent are stand-ins."""

from __future__ import annotations

from collections import defaultdict
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace

import trio

from cyxnode.extensions.scripts.buyer.request import script_request
from cyxnode.extensions.scripts.ports import CollectedFiles
from cyxnode.extensions.scripts.worker.host import ScriptHost
from cyxnode.protocol.envelope import codec
from cyxnode.protocol.envelope.cid import cid_of
from cyxnode.protocol.errors import DiskFull
from cyxnode.protocol.members.greeting import is_valid_voucher
from cyxnode.protocol.messages.trade import Decline, Reason
from cyxnode.protocol.order import ScriptOrder
from cyxnode.protocol.scripts import FileEntry, Manifest, ScriptExit, UploadDetails
from cyxnode.scheduler.buyer.terms import JobTerms
from cyxnode.simulation.invariants import Auditor
from cyxnode.simulation.world.world import REAL_BALANCE, open_world, stake_of
from support.market.group_world import Group
from support.market.node_world import MACHINE, PLAN

SOURCE = b"print('training')"
OUTPUT = b"weights" * 1_000
DETAILS = UploadDetails(modified_ns=(1,))


def sleeping_script(seconds, exit_code=0, *, terms=None, secrets=None, details=None, **order_fields):
    """Return the request for a script that runs for `seconds` from each start, and then exits with `exit_code`.

    Without `details`, it is that of a buyer of release 0.7.0.
    """
    contents = (SOURCE,) if details is None else (SOURCE, codec.encode(details))
    manifest = codec.encode(Manifest(files=(FileEntry(path="train.py", size=len(SOURCE), cid=cid_of(SOURCE)),)))
    order = ScriptOrder(
        runs="script",
        command=("train.py", str(seconds), str(exit_code)),
        manifest=cid_of(manifest),
        contents=tuple(map(cid_of, contents)),
        secret_names=tuple(secrets or ()),
        secret=bytes(32),
        **order_fields,
    )
    blobs = {cid_of(blob): blob for blob in (manifest, *contents)}
    return script_request(order, blobs, terms or JobTerms(), secrets or {})


@dataclass
class ListedConsent:
    """Allows the homes in `homes`, whose vouchers are checked for real."""

    roster: object
    homes: set = field(default_factory=lambda: {"buyer"})
    time_limit_s: int = 12 * 3_600
    folders: dict = field(default_factory=dict)  # that it lends to all of them

    def why_refused(self, buyer):
        refusal = Decline(Reason.SCRIPTS_NOT_ALLOWED, "its owner has not allowed your scripts")
        return None if self.roster.home_of(buyer) in self.homes else refusal

    def is_vouched(self, buyer, voucher):
        return voucher is not None and is_valid_voucher(voucher, buyer, self.roster.signer)

    def lent_folders(self, buyer, voucher):
        return self.folders if self.is_vouched(buyer, voucher) and not self.why_refused(buyer) else {}


@dataclass
class SleepingSandbox:
    """Runs `sleeping_script`s. Its state outlives a node's process, as a disk does."""

    obstacle: str = ""
    is_disk_full: bool = False
    limit_bytes: int = 10**12  # for all folders
    outputs: dict = field(default_factory=lambda: {"out/model.bin": OUTPUT})  # what each script writes
    folders: dict = field(default_factory=dict)  # the files of each job
    launches: list = field(default_factory=list)
    running: set = field(default_factory=set)
    secrets: dict = field(default_factory=dict)
    logs: dict = field(default_factory=lambda: defaultdict(bytes))
    log_times: bytes = b""  # of each log
    figures: object = None  # the usage of each running script

    def keep_secrets(self, job, secrets):
        self.secrets[job] = dict(secrets)

    async def unpack(self, job, manifest, blobs, earlier=None, edited_paths=()):
        assert await blobs.read(manifest.files[0].cid) == SOURCE
        earlier_files = {entry.path: await blobs.read(entry.cid) for entry in earlier.files} if earlier else {}
        self.folders.setdefault(job, earlier_files)

    def crowding_folders(self, jobs, needed_bytes):
        sizes = {job: sum(map(len, self.folders[job].values())) for job in jobs}
        return sizes if sum(sizes.values()) + needed_bytes > self.limit_bytes else {}

    async def run(self, launch, wait_for_stop):
        seconds, exit_code = map(int, launch.order.command[1:])
        self.launches.append(launch)
        self.logs[launch.job] += b"training\n"
        self.folders[launch.job] |= self.outputs
        self.running.add(launch.job)
        try:
            with trio.move_on_after(min(seconds, launch.time_limit_s)):
                await wait_for_stop()
                await trio.sleep(1)
                return ScriptExit(cause="stopped", code=143)
        finally:
            self.running.remove(launch.job)
        if seconds > launch.time_limit_s:
            return ScriptExit(cause="timeout", code=143, detail="the time limit is over")
        return ScriptExit(cause="exited", code=exit_code)

    def suspend(self, job, is_suspended):
        """The script's timer runs on."""

    async def collect(self, job, blobs, *, until_ms):
        self.secrets.pop(job, None)
        if self.is_disk_full:
            raise DiskFull("the disk is full", field="disk", fix="free some space")
        entries = [
            FileEntry(path=path, size=len(data), cid=await blobs.put_result([data], until_ms=until_ms), modified_ns=1)
            for path, data in self.folders.get(job, {}).items()
        ]
        return CollectedFiles(tuple(entries))

    def jobs(self):
        return list(dict.fromkeys((*self.secrets, *self.logs, *self.folders)))

    def note(self, job, line):
        self.logs[job] += f"{line}\n".encode()

    def log_bytes(self, job):
        return len(self.logs.get(job, b""))

    def environment(self, job):
        return ""

    def read_log(self, job, offset, count):
        return self.logs.get(job, b"")[offset : offset + count]

    def read_log_times(self, job, offset, count):
        return self.log_times[offset : offset + count]

    async def usage(self, job):
        return self.figures if job in self.running else None

    async def wait_for_output(self, job, offset):
        while self.log_bytes(job) <= offset:  # noqa: ASYNC110 -- the time is virtual
            await trio.sleep(0.25)

    def discard(self, is_obsolete):
        for records in (self.secrets, self.logs, self.folders):
            for job in list(filter(is_obsolete, records)):
                del records[job]


@asynccontextmanager
async def open_script_group(*machines):
    """Yield a group and its providers, which all allow the scripts of its buyer."""
    async with open_world(replace(PLAN, private=True)) as world:
        for number, machine in enumerate(machines or (MACHINE,)):
            peer = world.new_peer(f"pc{number}", machine, micro_cyx=stake_of(machine))
            peer.kind_host = ScriptHost(ListedConsent(world.founder.roster), SleepingSandbox())
            world.peers.append(peer)
        buyer = world.new_peer("buyer", micro_cyx=REAL_BALANCE)
        auditor = Auditor(world, await world.ledger(buyer.key).config())
        for peer in world.peers:
            await world.start(peer)
        await trio.sleep(5)
        yield Group(world, buyer, auditor), *world.peers
        assert auditor.violations == []
