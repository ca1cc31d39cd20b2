"""Gives a script's auction the credentials for its winner, and limits one with secrets to the chosen homes."""

from __future__ import annotations

from ....protocol.messages.scripts import ScriptCredentials
from ....protocol.units import JobId
from ....scheduler.buyer.auction.sale import Sale
from ....scheduler.buyer.extension import KindSelling
from ....scheduler.buyer.providers import Providers
from ....scheduler.buyer.recorder import JobRecorder
from ....scheduler.buyer.request import JobRequest
from .secret_consent import chosen_sellers


class ScriptSelling(KindSelling):
    def prepare(self, sale: Sale, job: JobId, request: JobRequest, providers: Providers, recorder: JobRecorder) -> None:
        party = providers.party
        sale.credentials = ScriptCredentials(job, party.wire.members.own_voucher, tuple(request.secrets.items()))
        if request.secrets:
            sale.sellers = chosen_sellers(party, sale.sellers)
        effect = "start the script again afterwards" if request.order.survives_pause else "end the job (see --restart)"
        sale.on_pause_rules = lambda pauses: recorder.warn(f"its node pauses {pauses}, which would {effect}")
        sale.known_sellers = frozenset(filter(sale.sellers.admit, providers.online(request)))
