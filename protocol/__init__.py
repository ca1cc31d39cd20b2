"""The definitions that all peers share: message types, contract rules, port interfaces and limits."""
