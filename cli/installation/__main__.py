"""The process that `install.py` hands an update or a removal over to, with the same arguments."""

from __future__ import annotations

import signal
import sys

from ...common.installer import InstallError, parse_arguments
from ...protocol.errors import LocalError
from .uninstall import uninstall
from .update import update


def main() -> None:
    options = parse_arguments()
    if sys.platform != "win32":  # A lost SSH connection must not leave the services stopped.
        for number in (signal.SIGHUP, signal.SIGTERM):
            if signal.getsignal(number) != signal.SIG_IGN:
                signal.signal(number, signal.default_int_handler)
    try:
        if options.update:
            update(options)
        else:
            uninstall(purge=options.purge, confirmed=options.yes, is_forced=options.force)
    except (InstallError, LocalError, OSError) as error:
        print(f"error: {error}", file=sys.stderr)
        sys.exit(2)
    except KeyboardInterrupt:
        sys.exit(130)


if __name__ == "__main__":
    main()
