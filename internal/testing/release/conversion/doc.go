// Package conversion has only tests. They convert stored databases that release 72a88a7 has written. With the build tag releases and
// COUNTERSIGN_TEST_THOROUGH=1, they also build that release, and check what its processes can still do.
package conversion
