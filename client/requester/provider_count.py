"""Finds out, before a job is prepared, whether a market has enough providers for a worker and its jury."""

from __future__ import annotations

from ...ledger.client.http import open_http_rpc
from ...ledger.client.ledger import LedgerClient
from ...ledger.client.policy import SendPolicy
from ...protocol.envelope.identity import KeyPair
from ...protocol.errors import LocalError
from ..account import Account
from ..network.membership import is_url_of, joined_invite, network_min_jury
from ..network.observer import open_observer
from ..network.survey import read_jurors, survey_peers
from ..profile import program_id
from ..seeds import seeds
from ..world import SystemClock


async def check_provider_count(account: Account) -> None:
    """Raise LocalError if the open network that the home has joined has too few providers to sell a training.

    The chain's list of jurors usually settles it. Peers are asked only if that is too short, since a worker need not be
    on it. With a member list, a job waits for providers instead.
    """
    profile = account.profile
    invite = joined_invite(profile.home)
    if invite is None or not (invite.open and invite.min_jurors and is_url_of(profile.home, invite, profile.rpc)):
        return
    program = program_id(profile.program)
    needed = 1 + network_min_jury(profile.home, program)
    async with open_http_rpc(profile.rpc, account.policy or SendPolicy()) as rpc:
        ledger = LedgerClient(rpc, KeyPair.generate(), program)
        jurors = await read_jurors(ledger, SystemClock().unix_ms())
        genesis = (await ledger.config()).genesis
    if len(jurors) >= needed:
        return
    async with open_observer(profile.home, genesis, program) as presence:
        survey = await survey_peers(presence, seeds(profile.home, account.bootstrap, account.folder), (), jurors)
        count = len(jurors.keys() | presence.alive().keys())
    if survey.answered and count < needed:
        online = {0: "none is", 1: "1 is"}.get(count, f"{count} are")
        fix = f"start {needed - count} more with `cyxnode run`, or submit the job again later"
        raise LocalError(f"this network sells jobs once {needed} providers are online, and {online}", fix=fix)
