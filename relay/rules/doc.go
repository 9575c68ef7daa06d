// Package rules decides what a store writes for the requests of package [github.com/countersign/countersign/relay].
// It is only for authors of backends.
//
// Start with [OwnerLease.Claim], which gives an owner's effects to a relay, and [Settle], which applies the relay's results. Both
// are pure functions:
//
//	lease = lease.Claim(req, effects, now)
//
// The guide is docs/core/backends.md.
package rules
