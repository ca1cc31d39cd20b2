"""The journal keys of contract records, for readers that must not load the services that write them."""

CONTRACTS_PREFIX = b"case/"
INTERACTIVE_PREFIX = b"conversation/sold/"  # the unsettled contracts of an `InteractiveWorker`
