// Package trigger gives a job kind, which the API calls a trigger, a JSON schema for its payloads. You need it only if the store
// should refuse jobs that don't match a schema, because package
// [github.com/countersign/countersign/occurrence] registers other job kinds by itself.
//
// Start with [Store.RegisterTriggers], which is a method of every backend and takes a list of [Trigger] values:
//
//	_, err := db.RegisterTriggers(ctx, trigger.RegisterTriggers{
//		EventStore: countersign.DefaultScope().EventStore,
//		Triggers:   []trigger.Trigger{{ID: "send-invoice", Schema: []byte(`{"required":["order"]}`)}},
//	})
//
// The guide is docs/core/schemas.md. The Check methods are for authors of backends.
//
// Triggers belong to an event store, and apply to the queues of all its namespaces. Registering
// the same schema again changes nothing, so do it at every start. Another schema becomes the
// next revision. Work that was recorded before keeps the revision that it was validated with.
package trigger
