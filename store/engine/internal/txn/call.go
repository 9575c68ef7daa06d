package txn

import (
	"context"
	"errors"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/internal/contended"
)

// CheckCall checks what every method needs. err is the result of the request's own check.
func CheckCall(ctx context.Context, closed bool, err error) error {
	switch {
	case err != nil:
		return err
	case closed:
		return store.ErrClosed
	case ctx == nil:
		return store.CheckContext(ctx)
	}
	return nil
}

// Run runs body in a transaction. unknown makes the error if its outcome is unknown.
func Run(ctx context.Context, db driver.Driver, body func(ctx context.Context, tx driver.Tx) error, unknown func(err error) error) error {
	if err := db.Writable(ctx); err != nil {
		return err
	}
	err := db.Transact(ctx, body)
	if u, ok := errors.AsType[*driver.UnknownOutcomeError](err); ok {
		return unknown(u.Err)
	}
	return err
}

// RunContended is [Run] for a body that locks what other processes need, such as a job kind. A server that can do so ends the transaction
// if this process is silent for a second. Each repetition gets twice the time, in case the process is only slow.
func RunContended(ctx context.Context, db driver.Driver, body func(ctx context.Context, tx driver.Tx) error, unknown func(err error) error) error {
	idleLimit := time.Second
	return Run(ctx, db, func(ctx context.Context, tx driver.Tx) error {
		if server, ok := tx.(contended.Tx); ok {
			server.LimitIdleTime(idleLimit)
			idleLimit = min(2*idleLimit, time.Minute)
		}
		return body(ctx, tx)
	}, unknown)
}

// CheckIDs refuses the first id that is malformed.
func CheckIDs(ids []string) error {
	for _, id := range ids {
		if err := countersign.CheckIdentity("id", id); err != nil {
			return err
		}
	}
	return nil
}

// DefinitionAttempts is how often a request is prepared while its event types or triggers keep changing.
const DefinitionAttempts = 10

// Put sets a value in a map, which it makes if it is nil.
func Put[K comparable, V any](m *map[K]V, id K, v V) {
	if *m == nil {
		*m = map[K]V{}
	}
	(*m)[id] = v
}
