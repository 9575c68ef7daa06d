// Package selftest has only tests, which test the suite itself. Sound stores must pass its cases, and each mutant, a store with one
// fault, must fail the cases that it names. The tests of all mutants and of all cases need COUNTERSIGN_TEST_THOROUGH=1.
//
// They are in one package because they share the broken stores, and because each test binary costs a link.
package selftest
