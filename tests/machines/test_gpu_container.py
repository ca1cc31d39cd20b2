"""The command of the provider's image, in namespaces that imitate a rented GPU container. It computes on the CPU."""

import json
import re
import shlex

from machines.debian_root import CHECKOUT
from machines.hosts import Host

# NVIDIA's toolkit covers a part of /proc, and Docker allows no further user namespace.
CONTAINER_SCRIPT = """
mount -t tmpfs none /proc/driver
echo 1 > /proc/sys/user/max_user_namespaces
export CYXNODE_PUBLIC_ADDRESS=11.0.0.20:40123
exec unshare --map-user=1000 --map-group=1000 "$0" "$@"
"""
CONTAINER = ("unshare", "--map-root-user", "--mount", "sh", "-ec", CONTAINER_SCRIPT)


def test_the_default_command_sells_a_job_behind_landlock_at_a_mapped_port(world, tmp_path):
    world.public("founder", "11.0.0.10")
    world.home("rented", "11.0.0.20", "172.17.0", mapping="fully-random")
    world.forward("rented", 4002, "172.17.0", external_port=40123)
    founder = Host(world, "founder", tmp_path)
    container = Host(world, "rented", tmp_path, CONTAINER)
    (command,) = re.findall(r"^CMD (.+)", (CHECKOUT / "packaging" / "Dockerfile.provider").read_text(), re.MULTILINE)
    arguments = shlex.join(json.loads(command)).replace("/etc/cyxnode/invite", str(founder.invite))
    with (
        founder.running("network create --name friends", until="Jobs start"),
        container.running(arguments, until="dashboard http") as node,
    ):
        assert "sandbox landlock" in node.log.read_text()
        node.wait_for("reachable from the internet at 11.0.0.20")
        founder.buy_a_job(founder.invite)
