package simulation

import (
	"context"
	"errors"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
)

// A process is one life of a service, with its handle on the database.
type process struct {
	engine.Store
	name    string
	network *network
}

// A userTx is a transaction that runs a handler.
type userTx struct {
	engine.Tx
	transaction *transaction
}

// write stands for a statement on the user's own tables. change runs if the database commits the
// transaction, whatever the process is told about it.
func (tx *userTx) write(change func()) {
	tx.transaction.userWrites = append(tx.transaction.userWrites, change)
}

// InTx runs body in a transaction that meets the faults of the network.
func (p *process) InTx(ctx context.Context, body func(context.Context, *userTx) error) error {
	var committed func()
	err := p.network.Transact(ctx, func(_ context.Context, open driver.Tx) error {
		tx := &userTx{transaction: open.(*transaction)}
		tx.Tx, committed = engine.Join(p.Store, joinedDriver{open}, &countersign.Settlement{})
		return body(ctx, tx)
	})
	if unknown, ok := errors.AsType[*driver.UnknownOutcomeError](err); ok {
		return &durable.UnknownOutcomeError{Op: durable.OpTransaction, Err: unknown.Err}
	}
	if err == nil {
		committed()
	}
	return err
}

// A joinedDriver runs all requests in one open transaction.
type joinedDriver struct{ driver.Tx }

func (joinedDriver) Writable(ctx context.Context) error { return store.CheckContext(ctx) }

func (d joinedDriver) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	return body(ctx, d)
}

func (joinedDriver) Watch(context.Context, func(string)) (time.Duration, error) {
	return 0, store.ErrNestedTransaction
}
