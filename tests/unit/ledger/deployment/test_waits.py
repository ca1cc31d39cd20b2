"""A network's deadlines are given as durations, and last that long at the cluster's slot time."""

from __future__ import annotations

from dataclasses import replace

import pytest

from cyxnode.ledger.cluster.faucet import airdrop
from cyxnode.ledger.deployment.founding import program_elf
from cyxnode.ledger.deployment.network import DeploymentPlan, NetworkTerms, deploy_network
from cyxnode.ledger.deployment.waits import describe_waits, parse_waits, waits_at
from cyxnode.ledger.local_chain import tick
from cyxnode.ledger.server.direct import DirectRpc
from cyxnode.protocol.contract.accounts import Waits
from cyxnode.protocol.errors import LocalError
from ledger_world import CYX, SOL, START_S, make_cluster, wallet

DEFAULTS = "work-grace=10m verdict=12h objection=1d redraw=30m check-in=1d place-kept=3d"


def test_the_defaults_last_equally_long_at_any_slot_time():
    assert waits_at(400) == Waits() == waits_at(400, parse_waits(DEFAULTS.split()))
    assert {describe_waits(waits_at(slot_ms), slot_ms) for slot_ms in (200, 250, 400)} == {DEFAULTS}
    assert waits_at(50, parse_waits(["place-kept=365d"])).place_kept < 2**32


@pytest.mark.parametrize(
    "entries", ["verdict", "verdict=108000", "verdikt=1h", "verdict=-1h", "verdict=1s", "verdict=2y", "verdict=20m",
                "verdict=1h verdict=2h", "=1h"],
)  # fmt: skip
def test_what_is_no_wait_is_refused(entries):
    with pytest.raises(LocalError, match=r"wait: .*fix"):
        parse_waits(entries.split())


async def test_a_deployment_converts_by_the_measured_slot_time_and_cannot_change_its_waits(nursery, autojump_clock):
    cluster, payer = make_cluster(), wallet("payer")
    cluster.slot_ms = 200
    airdrop(cluster, bytes(payer.pubkey()), SOL)
    nursery.start_soon(tick, cluster, lambda: START_S)
    terms = NetworkTerms(None, bytes(wallet("t").pubkey()), CYX, CYX, waits_s=parse_waits(["verdict=1.5h"]))
    plan = DeploymentPlan(payer, wallet("program"), program_elf(), terms)
    for _ in range(2):
        waits = (await deploy_network(DirectRpc(cluster), plan, warn=print)).config.waits
        assert (waits.verdict, waits.objection) == (27_000, 432_000)
    with pytest.raises(LocalError, match=r"initialised with verdict=1\.5h"):
        other = replace(plan, terms=replace(terms, waits_s=parse_waits(["verdict=3h"])))
        await deploy_network(DirectRpc(cluster), other, warn=print)
