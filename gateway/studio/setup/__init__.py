"""Sets a home up from the studio: its network, its node and its entry in the desktop's menu."""
