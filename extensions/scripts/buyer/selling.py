"""Gives a script's auction the credentials for its winner, and limits it to the nodes that may run it."""

from __future__ import annotations

from ....protocol.messages.scripts import ScriptCredentials
from ....protocol.units import JobId
from ....scheduler.buyer.auction.sale import Sale
from ....scheduler.buyer.extension import KindSelling
from ....scheduler.buyer.providers import Providers
from ....scheduler.buyer.recorder import JobRecorder
from ....scheduler.buyer.request import JobRequest
from .lenders import limited_to_lenders
from .secret_consent import chosen_sellers


class ScriptSelling(KindSelling):
    async def with_sellers(self, request: JobRequest, providers: Providers) -> JobRequest:
        return await limited_to_lenders(request, providers)

    def prepare(self, sale: Sale, job: JobId, request: JobRequest, providers: Providers, recorder: JobRecorder) -> None:
        party = providers.party
        sale.credentials = ScriptCredentials(job, party.wire.members.own_voucher, tuple(request.secrets.items()))
        if request.secrets:
            sale.sellers = chosen_sellers(party, sale.sellers)
        effect = "start the script again afterwards" if request.order.survives_pause else "end the job (see --restart)"
        sale.on_pause_rules = lambda pauses: recorder.warn(f"its node pauses {pauses}, which would {effect}")
        sale.known_sellers = frozenset(filter(sale.sellers.admit, providers.online(request)))
