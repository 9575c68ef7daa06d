package bench

import (
	"context"
	"log/slog"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/relay"
)

const (
	invoiceHandlers = 16 // that a worker runs at the same time

	createShop = `CREATE TABLE orders (id text PRIMARY KEY); CREATE TABLE invoices (id text PRIMARY KEY);
		CREATE TABLE inbox (id text PRIMARY KEY, answer text)`
	insertOrder   = "INSERT INTO orders VALUES ($1)"
	insertInvoice = "INSERT INTO invoices VALUES ($1)"
)

var quiet = slog.New(slog.DiscardHandler)

// A shop is one side of the README's job: this library, or what a user would write without it.
type shop struct {
	// handle stores a message's answer, its order and its follow-up in one transaction.
	handle func(ctx context.Context, id string) error
	// work is nil on the paths that measure only answers.
	work workFunc
	// network is nil on SQLite.
	network *network
}

// A workFunc runs a worker until ctx ends. It writes each invoice and completes its job in one transaction, whose result it passes
// to done.
type workFunc func(ctx context.Context, done func(error)) error

// A step is a part of the transaction for the order with an id.
type step[Tx any] func(ctx context.Context, tx Tx, id string) error

func runSteps[Tx any](ctx context.Context, tx Tx, id string, steps []step[Tx]) error {
	for _, s := range steps {
		if err := s(ctx, tx, id); err != nil {
			return err
		}
	}
	return nil
}

type invoice struct {
	Order string `json:"order"`
}

const invoiceKind = "send-invoice"

// Kind implements River's JobArgs.
func (invoice) Kind() string { return invoiceKind }

// River has no limit for all workers together, so ours is out of reach.
var sendInvoice = occurrence.Define[invoice](invoiceKind, occurrence.JobOptions{})

// A shopTx is a transaction of any backend.
type shopTx interface {
	once.Tx
	occurrence.Queue
	occurrence.Recorder
	relay.Store
	Record(ctx context.Context, trigger, id string, payload any) error
}

func recordUntyped(ctx context.Context, tx shopTx, id string) error {
	return tx.Record(ctx, invoiceKind, id, invoice{id})
}

func recordTyped(ctx context.Context, tx shopTx, id string) error {
	_, err := sendInvoice.Record(ctx, tx, invoice{id}, nil)
	return err
}

func recordTypedWithID(ctx context.Context, tx shopTx, id string) error {
	_, err := sendInvoice.Record(ctx, tx, invoice{id}, &occurrence.RecordOptions{ID: id})
	return err
}

// handleOnce returns a handler that runs the user's own statements, and then the follow-up.
func handleOnce[Tx shopTx](db once.Database[Tx], own step[Tx], followUp step[shopTx]) func(context.Context, string) error {
	return func(ctx context.Context, id string) error {
		msg := once.Message{Handler: "order", ID: id, Body: content}
		_, err := once.Do(ctx, db, msg, func(ctx context.Context, tx Tx) (string, error) {
			if err := own(ctx, tx, id); err != nil {
				return "", err
			}
			return id, followUp(ctx, tx, id)
		})
		return err
	}
}

func workWithHandleTx[Tx shopTx](queue occurrence.Queue, db once.Database[Tx], writeInvoice step[Tx]) workFunc {
	return func(ctx context.Context, done func(error)) error {
		worker := occurrence.NewWorker(queue, countersign.DefaultScope(), occurrence.WorkerOptions{Concurrency: invoiceHandlers})
		occurrence.HandleTx(sendInvoice, worker, reportingDatabase[Tx]{db, done},
			func(ctx context.Context, tx Tx, i invoice, _ occurrence.Claimed) error {
				return writeInvoice(ctx, tx, i.Order)
			})
		return worker.Run(ctx)
	}
}

// A reportingDatabase passes the result of each transaction to done.
type reportingDatabase[Tx once.Tx] struct {
	once.Database[Tx]
	done func(error)
}

func (d reportingDatabase[Tx]) InTx(ctx context.Context, body func(context.Context, Tx) error) error {
	err := d.Database.InTx(ctx, body)
	d.done(err)
	return err
}
