"""No other account can enter a home, whichever command has made it."""

import os
import stat

import pytest

from cyxnode.client.profile import identity
from cyxnode.common.files import make_home
from cyxnode.node.network.state import NetworkFolder


@pytest.fixture(autouse=True)
def usual_umask():
    umask = os.umask(0o022)
    yield
    os.umask(umask)


def mode_of(path):
    return stat.S_IMODE(path.stat().st_mode)


@pytest.mark.parametrize("exists", [False, True])
@pytest.mark.parametrize("opener", ["identity", "network", "data", "keygen", "gateway key"])
def test_a_home_is_private_once_it_is_used(tmp_path, command, opener, exists):
    home = tmp_path / "shared" / "other-home"
    if exists:
        home.mkdir(parents=True)
    (tmp_path / "a.csv").write_text("x,y\n" + "".join(f"{number},{number % 2}\n" for number in range(20)))
    if opener == "identity":
        identity(home, "requester", None)
    elif opener == "network":
        with NetworkFolder(home / "network").locked():
            pass
    else:
        words = {
            "data": ("data", "add", str(tmp_path / "a.csv"), "--name", "a"),
            "keygen": ("keygen",),
            "gateway key": ("gateway", "keys", "add", "guest"),
        }
        ended = command(*words[opener], "--home", str(home))
        assert ended.code == 0, ended.err
    assert (mode_of(home), mode_of(home.parent)) == (0o700, 0o755)


def test_a_folder_like_tmp_stays_open(tmp_path):
    tmp_path.chmod(0o1777)
    make_home(tmp_path)
    assert mode_of(tmp_path) == 0o1777
