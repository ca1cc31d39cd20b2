"""Tests against real systemd, Wine and miniupnpd. They need root, and only their suite collects them.

The suite installs the packages `debootstrap`, `openssh-client` and `miniupnpd-nftables`, and a Debian 13 with systemd
and Wine into `.venv/machines` or `MACHINES_FOLDER` (4 GB). The Windows buyer is installed from Git's index, and the
update from the last commit, so commit your changes first.
"""
