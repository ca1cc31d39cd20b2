"""The owner's options reach the consent and the sandbox of a provider."""

import os

import trio.testing

from cyxnode.client.network.admission import stored_members
from cyxnode.extensions.scripts.provider.current_limits import ScriptLimits, read_limits, write_limits
from cyxnode.extensions.scripts.provider.host import open_script_host
from cyxnode.extensions.scripts.sandbox.settings import DEFAULT_HOSTS, SCRIPTS_FOLDER
from cyxnode.node.script_options import ScriptConfig
from support.network.script_group import PROGRAM, ScriptGroup


def open_host(group, config, *, is_on_ray=False):
    members = stored_members(group.home, PROGRAM)
    return open_script_host(group.folder, members, config, disk_bytes=10**9, is_on_ray=is_on_ray)


async def test_the_owners_hosts_add_to_the_default_ones(tmp_path):
    assert ScriptConfig().script_time_limit == 12 * 3_600
    config = ScriptConfig(script_host=("data.example",), script_time_limit=60)
    async with open_host(ScriptGroup(tmp_path), config) as host:
        settings = host.sandbox._settings()
    assert settings.hosts == (*DEFAULT_HOSTS, "data.example")
    assert (settings.disk_bytes, host.consent.time_limit_s) == (10**9, 60)


async def test_changed_limits_reach_the_open_sandbox_and_consent(tmp_path):
    group = ScriptGroup(tmp_path)
    async with open_host(group, ScriptConfig()) as host:
        write_limits(group.folder, ScriptLimits(os.getpid(), ("data.example",), 60))
        assert (host.sandbox._settings().hosts[-1], host.consent.time_limit_s) == ("data.example", 60)
    assert read_limits(group.folder, os.getpid()) is None


async def test_a_node_on_ray_says_why_it_declines(tmp_path):
    group = ScriptGroup(tmp_path)
    buyer, voucher = group.enrol("desktop")
    async with open_host(group, ScriptConfig(), is_on_ray=True) as host:
        assert "Ray" in host.consent.why_refused(buyer).hint and not host.consent.is_vouched(buyer, voucher)


async def test_the_start_deletes_the_cache_of_a_home_that_was_removed_meanwhile(tmp_path):
    group = ScriptGroup(tmp_path)
    caches = {}
    for name in ("laptop", "tablet"):
        caches[name] = group.folder / SCRIPTS_FOLDER / "caches" / group.enrol(name)[1].home.hex()
        caches[name].mkdir(parents=True)
        group.grants().allow(group.entry(name))
    group.remove("laptop")
    group.enrol("laptop")
    async with open_host(group, ScriptConfig()):
        await trio.testing.wait_all_tasks_blocked()
    assert [name for name, cache in caches.items() if cache.exists()] == ["tablet"]
