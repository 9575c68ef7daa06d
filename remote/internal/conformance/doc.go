// Package conformance has only tests. They run the cases of package storetest through the client and a real handler, over each
// protocol, and count what idle workers cost the database.
//
// All cases that apply run on the memory store, and a few on SQLite, Postgres and MongoDB. COUNTERSIGN_TEST_THOROUGH=1 adds the
// client's default protocol.
package conformance
