// Package nokeys is for tools that open a store without the application's keys.
package nokeys

import (
	"context"

	"github.com/countersign/countersign"
)

// Store is the key store of a tool that does not have the application's keys. The engine returns encrypted data to it
// as if that was erased. A process that runs observers or builds indexes must never use it.
type Store struct{}

var errNoKeys = &countersign.MalformedError{Field: "key store", Reason: "has no keys"}

// SubjectKey implements [countersign.KeyStore]. It always fails.
func (Store) SubjectKey(context.Context, string, bool) ([]byte, error) { return nil, errNoKeys }

// DestroySubjectKey implements [countersign.KeyStore]. It always fails.
func (Store) DestroySubjectKey(context.Context, string) error { return errNoKeys }
