"""What a node reserves on a machine, and which addresses it takes."""

from __future__ import annotations

import pytest

from cyxnode.extensions.ray.reservation import (
    ClusterMachine,
    MachineLimits,
    RayReservation,
    RayResources,
    offers_compute,
    reserve,
)
from cyxnode.node.ray_address import checked_ray_address
from cyxnode.protocol.errors import LocalError

GB = 10**9
CPUS = RayResources(16, 0, 64 * GB)
GPUS = RayResources(32, 4, 200 * GB)


def machine(total, free=None):
    return ClusterMachine("id", "host", total, free or total)


@pytest.mark.parametrize(
    ("total", "free", "limits", "slots", "reserved"),
    [
        (CPUS, None, {}, 16, CPUS),
        (CPUS, None, {"threads": 4, "slots": 2}, 2, RayResources(8, 0, 32 * GB)),
        (CPUS, RayResources(4.5, 0, 64 * GB), {}, 4, RayResources(4, 0, 16 * GB)),
        (CPUS, RayResources(16, 0, 5 * GB), {}, 1, RayResources(1, 0, 4 * GB)),
        (CPUS, None, {"memory_bytes": 7 * GB}, 3, RayResources(3, 0, 14 * GB)),
        (CPUS, None, {"memory_bytes": 3 * GB // 2}, 1, RayResources(1, 0, 3 * GB)),
        (GPUS, None, {}, 4, RayResources(4, 4, 200 * GB)),
        (GPUS, RayResources(0, 1.5, 200 * GB), {}, 1, RayResources(0, 1, 50 * GB)),
        (GPUS, None, {"device": "cpu", "threads": 16}, 2, RayResources(32, 0, 200 * GB)),
    ],
)
def test_only_free_resources_are_reserved(total, free, limits, slots, reserved):
    assert reserve(machine(total, free), MachineLimits(**limits)) == RayReservation(reserved, slots)


@pytest.mark.parametrize(
    ("total", "free", "limits", "reason"),
    [
        (GPUS, RayResources(32, 0.5, 200 * GB), {}, "reserved its GPUs"),
        (CPUS, RayResources(3, 0, 64 * GB), {"threads": 4}, "needs 4 of its 16 CPUs, and Ray has 3 free"),
        (CPUS, RayResources(16, 0, GB), {}, "needs 4000 MB of RAM with judging, and Ray has 1000 MB free"),
    ],
)
def test_a_machine_without_room_has_a_reason(total, free, limits, reason):
    assert reason in reserve(machine(total, free), MachineLimits(**limits))


def test_a_head_without_cpus_and_a_machine_without_the_device_are_ignored():
    assert not offers_compute(machine(RayResources(0, 0, GB)), MachineLimits())
    assert [offers_compute(machine(total), MachineLimits("cuda")) for total in (CPUS, GPUS)] == [False, True]


@pytest.mark.parametrize("text", ["", "local", "head", "head:0", "head:70000", ":6379", "head:²", "ray://head:10001"])
def test_a_bad_address_is_refused(text):
    with pytest.raises(LocalError, match=r"^ray: .*(HOST:PORT|HOST:6379)"):
        checked_ray_address(text)


@pytest.mark.parametrize("text", ["auto", "head.lan:6379", "[fd00::1]:6379"])
def test_a_good_address_needs_ray(monkeypatch, text):
    monkeypatch.setattr("importlib.util.find_spec", lambda name: object())
    assert checked_ray_address(text) == text
    monkeypatch.setattr("importlib.util.find_spec", lambda name: None if name == "ray" else object())
    with pytest.raises(LocalError, match=r"Ray is not installed .*(pip install .?ray|--extras ray)"):
        checked_ray_address(text)
