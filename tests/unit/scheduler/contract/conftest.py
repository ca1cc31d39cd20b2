import pytest

from support.market.deal_world import VirtualClock


@pytest.fixture
def skip_ms(monkeypatch):
    """Return a function that sets the clocks of all machines forward."""

    def skip(duration_ms):
        unix_ms = VirtualClock.unix_ms
        monkeypatch.setattr(VirtualClock, "unix_ms", lambda clock: unix_ms(clock) + duration_ms)

    return skip
