package port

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
