"""Device slots with a fixed amount of memory."""

from cyxnode.protocol.slots import DeviceSlot


def cpu_slot(memory_mb: int) -> DeviceSlot:
    """Return a CPU slot that always has `memory_mb`, for work and for judging."""
    return DeviceSlot("cpu", ("cpu",), ram_mb=memory_mb, judging_mb=memory_mb)
