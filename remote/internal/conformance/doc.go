// Package conformance has only tests. They run the cases of package storetest through the client and a real handler, over each
// protocol, and count what idle workers cost the database.
//
// The server's store is in memory. CI runs each case over at least one protocol, and COUNTERSIGN_TEST_THOROUGH=1 over
// all of them.
package conformance
