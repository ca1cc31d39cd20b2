"""Release 0.8.0 is installed from a clone, updated to the last commit in mid-job, and removed, under real systemd.

The tests share one PC, and run in order.
"""

import shlex
import shutil
import subprocess
import sys
import tomllib
from contextlib import closing

import pytest

from cyxnode import __version__
from machines.debian_root import CHECKOUT, install_packages, on_host
from machines.hosts import UP, Host, write_job
from machines.systemd_container import INTERPRETER, SystemdContainer
from support.network.nat_world import NatWorld

HOME = on_host("/home/friend")
JOURNAL = "journalctl --quiet --output=cat _UID=$(id -u friend)"
CYXNODE = "CYXNODE_UPNP=0 clone/.venv/bin/cyxnode"
DEPENDENCIES = tomllib.loads((CHECKOUT / "pyproject.toml").read_text())["project"]["dependencies"]
# The PC has no route out. So the host installs the release, and leaves the packages that the update needs. Those of
# npm are missing, so the update leaves out the web page.
INSTALL_SCRIPT = f"""
git clone --quiet --bare --no-hardlinks '{CHECKOUT}' '{HOME}/origin.git'
'{sys.executable}' -m pip download --quiet --dest '{HOME}/wheels' --constraint '{CHECKOUT}/constraints.txt' \\
    deno editables filelock hatchling
'{sys.executable}' -m pip download --quiet --dest '{HOME}/wheels' --constraint '{CHECKOUT}/constraints.txt' \\
    --no-deps {shlex.join(line for line in DEPENDENCIES if not line.startswith("torch"))}
mount --bind '{HOME.parent}' /home
cd /home/friend
git clone --quiet origin.git clone
cd clone
git reset --quiet --hard 32adc7835
env -u PYTHONPATH PIP_COMPILE=0 '{INTERPRETER}' install.py "$@"
chown -R --reference=/home/friend /home/friend
"""
OFFLINE = "PIP_NO_INDEX=1 PIP_FIND_LINKS=/home/friend/wheels"


@pytest.fixture(scope="module", params=["--exact", "--editable"], ids=["copied", "editable"])
def machines(request, tmp_path_factory):
    install_packages("git")
    with closing(NatWorld()) as world:
        pc = SystemdContainer(world, tmp_path_factory.mktemp("ssh"))
        subprocess.run(["unshare", "--mount", "sh", "-ec", INSTALL_SCRIPT, "sh", request.param], check=True)
        with closing(pc):
            pc.boot()
            assert "0.8.0" in pc.as_friend(f"{CYXNODE} --version")
            pc.as_friend(f"{CYXNODE} network create --name friends --service --linger")
            pc.as_friend(f"{CYXNODE} {UP} --service")
            # Today's release gives no job to a provider of 0.8.0, so the buyer runs that release too.
            release = tmp_path_factory.mktemp("release")
            subprocess.run(["sh", "-ec", f"git -C '{CHECKOUT}' archive 32adc7835 | tar -x -C '{release}'"], check=True)
            buyer = Host(world, "laptop", tmp_path_factory.mktemp("hosts"), ("env", f"PYTHONPATH={release}/src"))
            yield pc, buyer, release
            pc.as_root(JOURNAL)


def test_a_running_job_finishes_after_the_update(machines):
    pc, buyer, buyer_release = machines
    buyer.cyxnode(f"network join {HOME / '.cyxnode/network/friends.invite'}")
    write_job(buyer.folder, epochs=60)
    with buyer.running("submit train job.py --run-name long --output result", until=" evaluated ") as job:
        output = pc.as_friend(f"cd clone && git pull --quiet && {OFFLINE} python3 install.py --update")
        job.process.kill()
    shutil.rmtree(buyer_release)  # The buyer updates too.
    buyer.cyxnode("job result long")
    assert list((buyer.folder / "result").glob("*.safetensors"))
    assert f"cyxnode {__version__} is installed, in place of 0.8.0" in output
    journal = pc.as_root(JOURNAL)
    assert "open contracts continue" in journal and "Traceback" not in journal
    assert journal.rindex("Stopped cyxnode.service") < journal.rindex("Stopping cyxnode-network.service")
    assert journal.rindex("Started cyxnode-network.service") < journal.rindex("Started cyxnode.service")


def test_removing_leaves_the_home_but_no_unit_process_or_environment(machines):
    pc, *_ = machines
    output = pc.as_friend("clone/.venv/bin/python -m cyxnode.install --uninstall")
    assert "/home/friend/.cyxnode: the home" in output
    assert (HOME / ".cyxnode/node/key.json").exists()
    assert not (HOME / "clone/.venv").exists()
    assert not list((HOME / ".config").rglob("*.service"))
    pc.as_root("! pgrep -u friend python")
