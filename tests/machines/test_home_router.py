"""A founder behind a real miniupnpd, and a buyer in another home."""

import shutil

from machines.hosts import UP, Host, wait_until
from support.programs.upnp_router import is_forwarded, miniupnpd

PORTS = (8899, 4001, 4002)
CONNECT = "ip link set eth0 up; ip address add 192.168.1.2/24 dev eth0; ip route add default via 192.168.1.1"
DISCONNECT = "ip link set eth0 down; ip address flush dev eth0"
AS_SERVICE = ("sh", "-c", 'export SYSTEMD_EXEC_PID=$$; exec "$0" "$@"')


def test_the_ports_open_after_a_late_link_carry_a_job_and_follow_the_public_address(world, tmp_path):
    assert shutil.which("miniupnpd"), "install miniupnpd-nftables"
    world.home("home", "11.0.0.10", "192.168.1")
    world.home("buyer", "11.0.0.20", "192.168.1")
    founder = Host(world, "home", tmp_path)
    buyer = Host(world, "buyer", tmp_path)
    with founder.running("network create --name friends", until="Jobs start"):
        founder.shell(DISCONNECT)
    with (
        founder.running("network run --upnp", until="Jobs start") as network,
        founder.running(f"{UP} --upnp", until="dashboard http") as node,
    ):
        with miniupnpd(world, tmp_path):
            founder.shell(CONNECT)
            network.wait_for("addresses are now 11.0.0.10")
            node.wait_for("the router forwards 11.0.0.10:4002")
            wait_until(lambda: "192.168.1.2:5353" in founder.shell("ss --udp --listening --numeric"))  # mDNS
            buyer.buy_a_job(founder.invite)
        Host(world, "homer", tmp_path).shell("ip address flush dev wan; ip address add 11.0.0.11/24 dev wan")
        Host(world, "buyerr", tmp_path).shell("ip neighbour flush all")
        with miniupnpd(world, tmp_path):
            network.wait_for("addresses are now 11.0.0.11")
            node.wait_for("the router forwards 11.0.0.11:4002")
            assert all(is_forwarded(world, port) for port in PORTS)
            buyer.cyxnode(f"network join {founder.invite}")
            assert "1 online" in buyer.cyxnode("network status")
            for command in (node, network):
                command.process.terminate()
                assert command.process.wait() == 0
            assert not any(is_forwarded(world, port) for port in PORTS)


def test_services_wait_for_their_own_address_and_for_the_chain(world, tmp_path):
    world.public("founder", "11.0.0.30")
    world.home("member", "11.0.0.40", "192.168.1")
    founder = Host(world, "founder", tmp_path, AS_SERVICE)
    member = Host(world, "member", tmp_path, AS_SERVICE)
    with founder.running("network create --name friends --listen 11.0.0.31", until="waiting until") as network:
        founder.shell("ip address add 11.0.0.31/24 dev eth0")
        network.wait_for("Jobs start")
        member.cyxnode(f"network join {founder.invite}")
        member.shell(DISCONNECT)
        with member.running(f"{UP} --skip-checks", until="the node starts when it is back") as node:
            member.shell(CONNECT)
            node.wait_for("dashboard http")
            assert "1 online" in founder.cyxnode("network status")
