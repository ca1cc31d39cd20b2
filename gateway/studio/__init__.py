"""The routes that the studio's screens need besides the public APIs."""
