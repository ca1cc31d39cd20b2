"""Checks an awarded script's voucher before its folder is downloaded, and then stores its credentials."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field

from ....protocol.causes import shortened
from ....protocol.errors import RemoteError
from ....protocol.evidence.ranking import AwardAudit
from ....protocol.messages.scripts import CredentialsRequest, ScriptCredentials
from ....protocol.messages.trade import Reason
from ....protocol.order import AnyOrder, ScriptOrder
from ....protocol.scripts import Continuation
from ....protocol.units import JobId, NodeId
from ....scheduler.contract.stored_script import StoredScript
from ....scheduler.wire.protocols import SCRIPT_CREDENTIALS
from ....scheduler.worker.bidding.quoting import Unfit
from ....scheduler.worker.extension import KindContext
from ..ports import ScriptConsent, ScriptSandbox
from .inputs import EARLIER_FILES_GONE, read_earlier_result, read_upload
from .lent_folders import missing_folder
from .session import NO_VOUCHER


@dataclass(slots=True)
class ScriptAdmission:
    """The `Admission` of a script. `watch` keeps an admitted job under the owner's consent."""

    award: AwardAudit
    consent: ScriptConsent
    sandbox: ScriptSandbox
    context: KindContext
    watch: Callable[[JobId, NodeId, StoredScript], None]
    _order: ScriptOrder | None = None
    _credentials: ScriptCredentials | None = field(default=None, repr=False)

    async def check(self, order: AnyOrder) -> None:
        """Fetch the voucher and the secrets from the buyer."""
        if not isinstance(order, ScriptOrder):
            return
        buyer = self.award.requester
        wire = self.context.party.wire
        request = CredentialsRequest(
            self.award.job, shortened(", and ".join(dict.fromkeys(self.context.pause_occasions())))
        )
        credentials = (await wire.ask(buyer, SCRIPT_CREDENTIALS, request, ScriptCredentials)).message
        if not self.consent.is_vouched(buyer, credentials.voucher):
            raise Unfit(Reason.CONSENT, NO_VOUCHER)
        if name := missing_folder(order, self.consent.lent_folders(buyer, credentials.voucher)):
            raise Unfit(Reason.FOLDER_NOT_LENT, f"its owner lends you no folder {name}")
        if dict(credentials.secrets).keys() != set(order.secret_names):
            raise Unfit(Reason.ORDER, "the buyer has sent other secrets than the order names")
        self._order = order
        self._credentials = credentials

    async def complete(self) -> None:
        """Check the list of the uploaded files, and store the credentials. The job must have its record."""
        if self._order is None or self._credentials is None or self._credentials.voucher is None:
            return
        job = self.award.job
        buyer = self.award.requester
        records = self.context.records
        try:
            details = (await read_upload(self._order, records.data.of_buyer(buyer).blobs)).details
            earlier_cids = await self._earlier_blobs(details.continues) if details and details.continues else ()
        except RemoteError as error:
            raise Unfit(Reason.ORDER, str(error)) from None
        script = StoredScript(
            voucher=self._credentials.voucher,
            earlier_result=earlier_cids[0] if earlier_cids else "",
        )
        records.open(job, buyer, records.chain.party.me, script=script, blobs=earlier_cids)
        self.watch(job, buyer, script)
        self.sandbox.keep_secrets(job, dict(self._credentials.secrets))

    async def _earlier_blobs(self, continuation: Continuation) -> tuple[str, ...]:
        """Return the CIDs of the continued job's result and then of its files. Raises RemoteError if one is gone."""
        records = self.context.records
        record = records.get(JobId(continuation.job))
        if record is None or record.requester != self.award.requester:
            raise RemoteError(EARLIER_FILES_GONE)
        blobs = records.data_for(record).blobs
        result = await read_earlier_result(record.script_result, blobs)
        if result is None or any(blobs.size(entry.cid) is None for entry in result.files):
            raise RemoteError(EARLIER_FILES_GONE)
        return tuple(dict.fromkeys((record.script_result, *(entry.cid for entry in result.files))))
