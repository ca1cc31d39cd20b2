"""Tests against real systemd, Wine and miniupnpd. They need root, and only their suite collects them."""
