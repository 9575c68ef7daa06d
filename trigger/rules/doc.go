// Package rules decides what a store writes when triggers are registered. It is only for authors of backends.
//
// Start with [DecideRegistration], a pure function that returns the revisions to write:
//
//	put, revisions := rules.DecideRegistration(newest, req, now)
//
// The guide is docs/core/backends.md.
package rules
