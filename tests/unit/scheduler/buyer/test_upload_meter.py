"""A long upload says how far it is, and a short one says nothing."""

from types import SimpleNamespace

from cyxnode.scheduler.buyer.upload_meter import UploadMeter


def test_an_upload_is_reported_every_fifteen_seconds():
    events = []
    clock = SimpleNamespace(monotonic_ms=iter(range(0, 40_000, 1_000)).__next__, unix_ms=lambda: 0)
    meter = UploadMeter(SimpleNamespace(clock=clock, observe=events.append), 40 * 10**6)
    for _ in range(40):
        meter.add(bytes(32), 10**6)
    assert [event.detail for event in events] == ["16.0 MB of 40.0 MB to 11111111", "31.0 MB of 40.0 MB to 11111111"]
