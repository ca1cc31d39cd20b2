"""Assembles what a provider needs in order to run scripts, and keeps its folders clean."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path

from ....executor.sandbox.kept_checkpoints import SCRATCH_FOLDER
from ....node.config import ProviderConfig
from ....node.extension import KindHosting
from ....node.script_options import ScriptConfig
from ....protocol.ports.machine import Store
from ....protocol.ports.members import Members
from ....scheduler.contract.ports import Ports
from ....scheduler.contract.watcher import NO_JOB
from ....scheduler.wire.supervision import plain_nursery, supervised
from ..sandbox.sandbox import BubblewrapScripts
from ..sandbox.settings import DEFAULT_HOSTS, SCRIPTS_FOLDER, SandboxSettings
from ..worker.host import ScriptHost
from .consent import OwnerConsent
from .current_limits import CurrentLimits
from .grants import ScriptGrants
from .removals import erase_removed_homes

ON_RAY = "this node sells the machines of a Ray cluster, which cannot run scripts"


class ScriptHosting(KindHosting):
    def open(self, config: ProviderConfig, folder: Path, ports: Ports) -> AbstractAsyncContextManager[ScriptHost]:
        disk_bytes = config.owner.disk_share
        return open_script_host(
            folder, ports.members, config.scripts, disk_bytes=disk_bytes, is_on_ray=bool(config.ray), store=ports.store
        )


@asynccontextmanager
async def open_script_host(
    folder: Path,
    members: Members,
    config: ScriptConfig,
    *,
    disk_bytes: int | None,
    is_on_ray: bool,
    store: Store | None = None,
) -> AsyncIterator[ScriptHost]:
    """Yield the consent and the sandbox of the node in `folder`.

    A script's RAM is that of its slots, among which the owner's limit is already divided.
    """
    limits = CurrentLimits(folder, config)

    def settings() -> SandboxSettings:
        hosts = (*DEFAULT_HOSTS, *limits.read().hosts)
        return SandboxSettings(
            hosts=hosts, disk_bytes=disk_bytes, checkpoints=folder / SCRATCH_FOLDER, cyxnode_home=folder.parent
        )

    sandbox = BubblewrapScripts(folder / SCRIPTS_FOLDER, settings, store)
    grants = ScriptGrants.of(folder, members)
    consent = OwnerConsent(grants, lambda: limits.read().time_limit_s, ON_RAY if is_on_ray else "")
    async with plain_nursery() as nursery:
        nursery.start_soon(supervised, NO_JOB, sandbox.run_upkeep)
        if grants is not None:
            nursery.start_soon(supervised, NO_JOB, erase_removed_homes, grants, sandbox.discard_cache)
        with limits.published():
            yield ScriptHost(consent, sandbox)
        nursery.cancel_scope.cancel()
