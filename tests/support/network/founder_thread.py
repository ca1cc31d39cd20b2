"""A founder's group on fixed loopback ports, served from a thread so that blocking commands can reach it."""

from __future__ import annotations

import pytest
import trio

from cyxnode.ledger.client import locators, routes
from cyxnode.ledger.client.policy import SendPolicy
from cyxnode.node.network.hosting import open_network, prepare
from cyxnode.node.network.state import CURRENT_INVITE, NetworkFolder, NetworkState
from support.harness.spare_ports import spare_port
from support.network.invite_world import served


@pytest.fixture(autouse=True)
def own_routes(monkeypatch):
    monkeypatch.setattr(routes, "_moved", {})
    monkeypatch.setattr(locators, "_locators", {})


class Founder:
    def __init__(self, home):
        self.home = home
        self.folder = NetworkFolder.of(home)
        self.invite = self.folder.path / CURRENT_INVITE
        self.first_state = NetworkState(
            name="lab", host="127.0.0.1", listen="127.0.0.1", rpc_port=spare_port(), peer_port=spare_port(),
            min_jurors=3, invite_path="a.invite", token="shared", operator_token="operator", predates_list=False,
            upnp=False, allow_sleep=True,
        )  # fmt: skip

    def running(self, *, new_invite=False):
        """Return a context in which the group runs. `new_invite` removes all members and withdraws the invite."""

        async def serve(task_status):
            self.folder.path.mkdir(parents=True, exist_ok=True)
            state = self.folder.load() or await prepare(self.folder, self.first_state, SendPolicy(), None)
            async with open_network(self.folder, state, SendPolicy(), lambda _: None, new_invite=new_invite):
                task_status.started()
                await trio.sleep_forever()

        return served(serve)
