"""What a buyer's session does for a script: it guards the secrets, records the command, and downloads the files."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path

from ....client.requester.extension import KindClient
from ....client.requester.script_results import StoredScript
from ....client.requester.script_views import FileList, JobUsage
from ....protocol.order import ScriptOrder
from ....protocol.ports.machine import Journal
from ....scheduler.buyer.log.commands import StoredCommand, write_command
from ....scheduler.buyer.log.job_log import JobLog
from ....scheduler.buyer.pricing import Pricing
from ....scheduler.buyer.request import JobRequest
from ....scheduler.data.service import DataService
from ....scheduler.wire.wire import Wire
from .download import download_result
from .secret_consent import check_consent
from .watching import read_files, read_usage


class ScriptClient(KindClient):
    def on_priced(self, buyer: Pricing, request: JobRequest) -> None:
        check_consent(buyer, request)

    def on_placed(self, journal: Journal, number: int, request: JobRequest) -> None:
        order = request.order
        assert isinstance(order, ScriptOrder)
        write_command(journal, number, StoredCommand(order.command, order.variables, request.recipe))

    async def download(
        self, data: DataService, job_log: JobLog, results: Path, report: Callable[[str], None], *, checkpoints: bool
    ) -> None:
        await download_result(data, StoredScript(job_log, results), report, checkpoints=checkpoints)

    async def files(self, wire: Wire, script: StoredScript, patterns: Sequence[str]) -> FileList:
        return await read_files(wire, script, patterns)

    async def usage(self, wire: Wire, script: StoredScript) -> JobUsage | None:
        return await read_usage(wire, script)
