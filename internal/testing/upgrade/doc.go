// Package upgrade tests that this version opens the stores of earlier releases, that it runs alongside the newest one,
// and that those up to 0.13 are shut out of a migrated store.
//
// The folders in testdata are those of the releases. Tests that build a release need the build tag releases.
package upgrade
