"""The `doctor` command, which prints the results of `node.checks`."""
