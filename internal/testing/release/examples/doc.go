// Package examples tests that programs which follow the manual of the newest release work with the current library,
// after the upgrade steps in testdata/upgrade.patch. "Add an upgrade step" in CONTRIBUTING.md says how to extend it.
package examples
