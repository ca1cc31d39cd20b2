"""The unit against which a script's scope is ordered. tests/machines/test_systemd.py reboots real systemd."""

import pytest

from cyxnode.extensions.scripts.sandbox.scope import enclosing_unit

MANAGER = "/user.slice/user-1000.slice/user@1000.service"


@pytest.mark.parametrize(
    ("cgroups", "is_user_manager", "unit"),
    [
        (f"0::{MANAGER}/app.slice/cyxnode.service\n", True, "cyxnode.service"),
        (f"4:memory:/a.service\n1:name=systemd:{MANAGER}/tmux-spawn-1.scope\n", True, "tmux-spawn-1.scope"),
        ("0::/system.slice/gpu.service/payload\n", False, "gpu.service"),
        ("0::/user.slice/user-1000.slice/session-3.scope\n", True, ""),  # a unit of the other manager
        (f"0::{MANAGER}/app.slice/app-a\\x2db.scope\n", True, ""),
        ("0::/\n", False, ""),
    ],
)
def test_the_nodes_unit_is_found_only_within_the_scopes_manager(cgroups, is_user_manager, unit) -> None:
    assert enclosing_unit(cgroups, is_user_manager=is_user_manager) == unit
