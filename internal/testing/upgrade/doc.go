// Package upgrade tests that this version opens the stores of earlier releases, and that those refuse a migrated store.
// The folders in testdata are those of the releases. Tests that build a release need the build tag releases.
package upgrade
