"""The generated code of store.proto: the messages in store_pb, and the clients in store_connect."""
