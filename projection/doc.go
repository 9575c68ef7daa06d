// Package projection keeps read models of durable owners up to date. It follows their histories, and stores what you compute
// from them together with how far it has come.
//
// Start with these:
//
//   - [NewTxPages] and [NewTx] return a projection into your own tables, and [New] one that the store keeps for [Read].
//   - [Projection.Run] keeps it up to date. In a service of package app, pass it to Follow instead.
//   - [Wait] returns when it has caught up with a write of yours, and [Projection.WaitCaughtUp] with all writes.
//
// For example:
//
//	totals := projection.NewTx(db, "totals", func(ctx context.Context, tx *postgres.Tx, owner string, records []durable.Record) error {
//		return addToTotals(ctx, tx.PGX, owner, records) // commits together with the checkpoint
//	}, projection.Options{IDPrefix: "order-"})
//	err := totals.Run(ctx)
//
// The guide is docs/core/projections.md. [Store], [SaveCheckpoint] and [ReadProgress] are for authors of backends.
package projection
