// Package jobcall makes a job's call to another system that must not happen twice.
package jobcall

import (
	"context"
	"time"

	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
)

// A Call is one call of a job.
type Call[T any] struct {
	Store   receipt.Store // the worker's; it must be an ack.CallStore
	Ledgers Ledgers
	Job     occurrence.Claimed
	Name    string
	Do      func(ctx context.Context, key string) (T, error)
	LookUp  func(ctx context.Context, key string) (result T, found bool, err error) // can be nil

	LookUpTimeout time.Duration
}

// Run makes the call, or finds out what has become of it.
func Run[T any](ctx context.Context, c Call[T]) (_ T, err error) {
	var none T
	m := &machine[T]{Call: c, attempt: jobstep.Of(c.Job)}
	if err := m.enter(ctx); err != nil {
		return none, err
	}
	defer func() { m.attempt.Leave(ctx, c.Name, err) }()
	stored, err := m.run(ctx)
	if err != nil {
		return none, err
	}
	result, err := jobstep.Decode[T](stored)
	if err != nil {
		return result, m.refuse(err)
	}
	return result, nil
}
