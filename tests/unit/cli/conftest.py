"""Gives the tests of commands a home, and a function that runs a command in it."""

from support.harness.command_fixtures import command, home  # noqa: F401
