// Package proof checks copies and read models of a durable owner against the owner's history.
//
// Start with [FingerprintHistory] and [CertifyReplay], which tell you whether two copies have the same history:
//
//	recorded, err := proof.FingerprintHistory("order-42", history, state)
//	replayed, err := proof.FingerprintHistory("order-42", copiedHistory, copiedState)
//	err = proof.CertifyReplay(recorded, replayed)
//
// The guide is docs/core/projections.md.
//
// Two copies with the same result of [FingerprintSnapshot] or [FingerprintLatest] have only the same state, and may have different
// histories.
//
// [Project] computes the entities that follow from a history. [Reconcile] compares them with
// those that you have stored. Most programs use package
// [github.com/countersign/countersign/projection] for that.
//
// The results are for checks only. To decide on a command, read the owner itself.
package proof
