// Package operator has what the tools for operators tell the engine, and applications must not.
package operator

import (
	"context"

	"github.com/countersign/countersign"
)

// NoKeys is the key store of a tool that does not have the application's keys. The engine returns encrypted data to it as if that was
// erased. A process that runs observers or builds indexes must never use it.
type NoKeys struct{}

var errNoKeys = &countersign.MalformedError{Field: "key store", Reason: "has no keys"}

// SubjectKey implements [countersign.KeyStore]. It always fails.
func (NoKeys) SubjectKey(context.Context, string, bool) ([]byte, error) { return nil, errNoKeys }

// DestroySubjectKey implements [countersign.KeyStore]. It always fails.
func (NoKeys) DestroySubjectKey(context.Context, string) error { return errNoKeys }

type dryRunKey struct{}

// WithDryRun marks the context of a transaction that will be rolled back. The engine then leaves out deletions that could be too large
// for one transaction.
func WithDryRun(ctx context.Context) context.Context {
	return context.WithValue(ctx, dryRunKey{}, true)
}

// IsDryRun reports whether ctx comes from [WithDryRun].
func IsDryRun(ctx context.Context) bool { return ctx.Value(dryRunKey{}) != nil }
