"""When a provider's and a founder's machine may sleep, and what sleep does to a job."""

import trio

from cyxnode.executor.inprocess.simulated import POOL
from cyxnode.executor.slot_set import SlotSet
from cyxnode.node.desktop import Desktop, Devices
from cyxnode.node.network.awake import CONTRACTS_POLL_S, ChainActivity
from cyxnode.node.owner.enforcer import RuleEnforcer
from support.market.deal_world import HOUR, UNITS, open_deals


async def test_a_job_blocks_sleep_and_continues_after_a_forced_one(autojump_clock):
    async with open_deals() as world:
        node = world["worker"].node
        desktop = Desktop(node, RuleEnforcer(node, None, [], print), Devices(SlotSet()))
        assert not await desktop.has_work()
        deal = await world.start(follow=False)
        await trio.sleep(UNITS / 2)
        assert await desktop.has_work()
        await desktop.prepare_for_sleep()
        assert not node.worker.slots_in_use()
        await trio.sleep(60)
        assert not await desktop.has_work() and not deal.contract.claims
        desktop.resume()
        assert (await deal.closed()).paid_units == UNITS
        await trio.sleep(60)
        assert not await desktop.has_work()


async def test_the_chain_stays_awake_only_for_contracts_of_other_running_providers(autojump_clock):
    async with open_deals(0) as world:
        ledger = world["buyer"].ledger
        activity = ChainActivity(ledger, lambda provider: False)
        world["worker"].node.registrar.join(POOL)
        await trio.sleep(5)
        assert not await activity.has_work()
        await world.start(follow=False, work=False)
        await trio.sleep(CONTRACTS_POLL_S)
        assert await activity.has_work()
        assert not await ChainActivity(ledger, lambda provider: True).has_work()
        world.kill("worker")
        await trio.sleep(2 * HOUR)
        assert not await activity.has_work()
