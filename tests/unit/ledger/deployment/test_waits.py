"""A network's deadlines are given as durations, and last that long at the cluster's slot time."""

from __future__ import annotations

from dataclasses import replace

import pytest

from cyxnode.cli.chain.progress import UploadProgress
from cyxnode.ledger.client.json_rpc import JsonRpc
from cyxnode.ledger.client.transport import HttpResponse
from cyxnode.ledger.deployment.founding import program_elf, read_config
from cyxnode.ledger.deployment.network import DeploymentPlan, NetworkTerms, deploy_network
from cyxnode.ledger.deployment.waits import describe_waits, measure_slot_ms, parse_waits, waits_at
from cyxnode.ledger.local.faucet import airdrop
from cyxnode.ledger.local_chain import tick
from cyxnode.ledger.server.direct import DirectRpc
from cyxnode.ledger.server.http import answer
from cyxnode.ledger.server.methods import RpcMethods
from cyxnode.protocol.contract.accounts import Waits
from cyxnode.protocol.errors import LocalError
from support.chain.ledger_world import CYX, SOL, START_S, make_cluster, wallet

DEFAULTS = "notice=10m judging=30m check-in=1h place-kept=3d"


def test_the_defaults_last_equally_long_at_any_slot_time():
    assert waits_at(400) == Waits() == waits_at(400, parse_waits(DEFAULTS.split()))
    assert {describe_waits(waits_at(slot_ms), slot_ms) for slot_ms in (200, 250, 400)} == {DEFAULTS}
    assert waits_at(50, parse_waits(["place-kept=365d"])).place_kept < 2**32


@pytest.mark.parametrize(
    "entries", ["notice", "notice=1500", "notiz=1h", "notice=-1h", "notice=1s", "notice=2y", "verdict=soon",
                "notice=1h notice=2h", "notice=1h work-grace=2h", "=1h"],
)  # fmt: skip
def test_an_invalid_wait_is_refused(entries):
    with pytest.raises(LocalError, match=r"wait: .*fix"):
        parse_waits(entries.split())


def test_the_names_of_earlier_releases_are_accepted():
    warnings = []
    chosen = parse_waits(["work-grace=5m", "redraw=1h", "verdict=12h", "objection=1d"], warnings.append)
    assert chosen == {"notice": 300, "judging": 3_600}
    assert [text.split()[1] for text in warnings] == ["verdict", "objection"]


async def test_a_deployment_converts_by_the_measured_slot_time_and_cannot_change_its_terms(nursery, autojump_clock):
    cluster = make_cluster()
    payer = wallet("payer")
    cluster.slot_ms = 200
    airdrop(cluster, bytes(payer.pubkey()), SOL)
    nursery.start_soon(tick, cluster, lambda: START_S)
    treasury = bytes(wallet("t").pubkey())
    terms = NetworkTerms(None, treasury, CYX, CYX, waits_s=parse_waits(["judging=1.5h"]), deposit_divisor=5)

    async def deploy(**changes):
        plan = DeploymentPlan(payer, wallet("program"), program_elf(), replace(terms, **changes))
        await deploy_network(DirectRpc(cluster), plan, warn=print)
        return await read_config(DirectRpc(cluster), wallet("program").pubkey())

    for config in (await deploy(), await deploy(), await deploy(deposit_divisor=None)):
        assert (config.waits.judging, config.waits.check_in, config.deposit_divisor) == (27_000, 18_000, 5)
    with pytest.raises(LocalError, match=r"initialised with judging=1\.5h"):
        await deploy(waits_s=parse_waits(["judging=3h"]))
    with pytest.raises(LocalError, match="different terms"):
        await deploy(deposit_divisor=3)


class NewCluster:
    """A server that has no performance samples yet."""

    def __init__(self, cluster):
        self.methods = RpcMethods(cluster)

    async def post(self, body):
        return HttpResponse(200, answer(self.call, body))

    def call(self, method, params):
        return [] if method == "getRecentPerformanceSamples" else self.methods.call(method, params)


async def test_the_slot_time_of_a_new_cluster_is_measured_or_assumed_with_a_warning(nursery, autojump_clock):
    cluster = make_cluster()
    warnings = []
    await measure_slot_ms(JsonRpc(NewCluster(cluster), "stalled"), warnings.append)
    assert len(warnings) == 1 and "assumed" in warnings.pop()
    nursery.start_soon(tick, cluster, lambda: START_S)
    assert (await measure_slot_ms(JsonRpc(NewCluster(cluster), "new"), warnings.append), warnings) == (400, [])


def test_an_upload_without_a_terminal_prints_a_few_lines(capsys):
    progress = UploadProgress()
    for done in range(47):
        progress(done, 46)
    assert [line.split()[3] for line in capsys.readouterr().err.splitlines()] == ["0", "12", "23", "35", "46"]


@pytest.mark.parametrize(
    ("entry", "warns"), [("place-kept=59m", True), ("check-in=4d", True), ("place-kept=1h", False)]
)
def test_a_lock_that_a_registration_could_outlast_gets_a_warning(entry, warns):
    warnings = []
    parse_waits([entry], warnings.append)
    assert any("shorter than check-in" in one for one in warnings) == warns
