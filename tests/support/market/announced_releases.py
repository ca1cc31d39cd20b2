"""A fixture that lets simulated nodes announce an earlier release."""

import pytest
from msgspec import structs

from cyxnode.scheduler.worker.bidding.offers import OfferSource
from support.network.sample_messages import OFFERED

NEEDS_UPDATE = r"pc\d runs cyxnode 0\.5\.0 and needs an update to 0\.6\.0 or later"


@pytest.fixture
def releases(monkeypatch):
    """The release that the nodes on each kind of machine announce, by its rate. Others announce this one."""

    def with_release(source, *arguments):
        offer = capability(source, *arguments)
        if release := by_rate.get(offer.rate_micro_per_s):
            return structs.replace(offer, version=release, models=(OFFERED,))
        return offer

    by_rate = {}
    capability = OfferSource.capability
    monkeypatch.setattr(OfferSource, "capability", with_release)
    return by_rate
