"""The sandboxed process that runs llama.cpp's server, and the messages that the node exchanges with it."""
