"""`cyxnode gateway --local` says on standard error that its home is temporary, and how to add a key to it."""

import shlex
from contextlib import nullcontext
from types import SimpleNamespace

from cyxnode.gateway.cli.gateway import local
from cyxnode.gateway.cli.gateway.keys import keys_of


async def test_the_printed_command_adds_a_key_to_the_temporary_home(command, capsys, monkeypatch):
    network = SimpleNamespace(rpc="", bootstrap=())
    monkeypatch.setattr(local, "open_network", lambda *_: nullcontext(network))
    async with local.open_local([]) as (profile, _):
        profile.identity()
        out, err = capsys.readouterr()
        assert not out and f"{profile.home} is temporary" in err and "cyxnode studio --local" in err
        assert command(*shlex.split(err.partition("with: cyxnode ")[2])).code == 0
        assert [key.name for key in keys_of(profile.home, profile.name).all()] == ["NAME"]
    assert not profile.home.exists()
