// Package model declares the requests and results of package [github.com/countersign/countersign/ops], and documents their fields.
// You don't need to import it, because ops has an alias for each name.
//
// Start with these:
//
//   - A [Filter] chooses records, and an [Item] is one record as it is now.
//   - A [Story] is the history of a record.
//   - A [Decision] asks for an [Action].
//
// For example:
//
//	page, err := ops.List(ctx, db, ops.Filter{State: "quarantined"})
//	canRetry := slices.Contains(page.Items[0].Actions, ops.Retry)
//
// The guide is docs/run/operating.md.
package model
