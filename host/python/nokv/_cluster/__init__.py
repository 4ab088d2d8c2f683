"""The client of the gRPC service in kv.proto.

messages   the messages of the service
clock      the clock for deadlines
access     addresses, TLS and the token
nodes      sends a call, and repeats it at other nodes
ranges     key ranges
writes     the writes of a transaction, and what its commit must check
handles    the operations that `src/handle.rs` calls
stream     the responses of a watch
"""
