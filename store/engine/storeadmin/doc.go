// Package storeadmin exports, imports and verifies a whole store that is built on package engine. The CLI's commands
// export, import and verify call it.
//
// Start with [Export] and [Import], which copy a store to another database, and with [Verify], which checks every
// record. They take the engine.Store that a backend embeds:
//
//	violations, err := storeadmin.Verify(ctx, db.Store, nil)
//
// It is separate from package engine so that a service does not compile these tools. The CLI's reference is
// docs/reference/command.md.
package storeadmin
