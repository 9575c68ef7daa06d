// Package selftest has only tests, which test the suite itself. Sound stores must pass its cases, and each mutant, a store with one
// fault, must fail the cases that it names.
//
// They are in one package because they share the broken stores, and because each test binary costs a link.
package selftest
