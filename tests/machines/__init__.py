"""Tests against real systemd, Wine and miniupnpd. They need root, and only `make test-machines` collects them."""
