package ack

import (
	"context"
	"errors"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/handlertx"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/runner"
)

// A TxStore is a backend whose transactions have a ledger. Every backend is one. T is its own type of transaction, as
// *sqlite.Tx.
type TxStore[T Ledger] interface {
	// InTx runs body in a transaction and commits it if body returns nil.
	InTx(ctx context.Context, body func(ctx context.Context, tx T) error) error
}

// Atomic returns a handler for effects in the database that has the ledger: [LocalAtomic] and [LocalWithOutbox]. What the
// function writes with the transaction commits together with its evidence, or not at all. If another worker
// has reserved the message in the meantime, nothing is committed.
//
// The function can run more than once for a message, but only one run is committed. Its Evidence needs an ID, or, for an
// outbox, a Handoff.
func Atomic[T Ledger](db TxStore[T], f func(ctx context.Context, tx T, a *Attempt) (Evidence, error)) Handler {
	if db == nil || f == nil {
		return nil
	}
	backend := port.OfBackend(db)
	beginsTransactions := backend != nil && !backend.IsTx() // a wrapper or a transaction may have an old snapshot
	return func(ctx context.Context, a *Attempt) (Evidence, error) {
		if a == nil || a.task == nil {
			return Evidence{}, &countersign.MalformedError{Field: "attempt", Reason: "is not from a gate"}
		}
		var e Evidence
		var record Record
		var failure error
		hasBegun := false
		readsFirst := beginsTransactions && a.first != nil
		ctx = handlertx.WithCaller(runner.ForHandler(ctx), func(c *handlertx.Caller) { c.ReadsAhead = readsFirst })
		err := db.InTx(ctx, func(ctx context.Context, tx T) error {
			a.task.writing.Store(true)
			defer a.task.writing.Store(false)
			// A run that follows a failure of f may be for its SET TRANSACTION, which no read may precede.
			readsFirst = readsFirst && failure == nil
			admit := tx.AdmitDelivery
			if readsFirst {
				var err error
				if admit, err = prepareAdmission(ctx, tx, a.first); err != nil {
					return err
				}
			}
			hasBegun = true
			var steps []Step
			if e, failure = f(ctx, tx, a); failure == nil {
				steps, failure = a.task.c.evidenceSteps(e)
			}
			if failure != nil {
				return failure
			}
			if a.first == nil {
				res, err := tx.RecordEvidence(ctx, a.task.newRequest(steps...))
				record = res.Record
				return err
			}
			req := *a.first
			req.Steps = steps
			res, err := admit(ctx, req)
			if record = res.Record; err == nil && res.Refused != "" {
				err = &RefusedError{Key: req.Key, State: record.State, Event: Admit, Reason: NotAllowed}
			}
			return err
		})
		if failure == nil && errors.Is(err, countersign.ErrUnknownOutcome) {
			a.task.mayHaveCommitted.Store(true)
		}
		switch {
		case failure != nil:
			return Evidence{}, failure
		case errors.Is(err, runner.ErrAborted):
			return Evidence{}, err
		case err != nil:
			if !hasBegun && runner.IsOutage(err) {
				a.task.delivery.job.setOutage()
			}
			return Evidence{}, &databaseError{err}
		}
		a.task.done.Store(&record)
		return e, nil
	}
}

// An admitFunc is [Ledger.AdmitDelivery].
type admitFunc = func(context.Context, AdmitDelivery) (Admitted, error)

// An admissionPort is the port of a transaction that can read for a first delivery before its handler runs.
type admissionPort interface {
	// PrepareAdmission returns the function that admits req with its steps. If it finds a record of the message, the
	// error is the [*RefusedError] that the admission would get.
	PrepareAdmission(ctx context.Context, req AdmitDelivery) (admitFunc, error)
}

func prepareAdmission(ctx context.Context, tx Ledger, req *AdmitDelivery) (admitFunc, error) {
	if p, ok := port.OfBackend(tx).(admissionPort); ok {
		return p.PrepareAdmission(ctx, *req)
	}
	return tx.AdmitDelivery, nil
}

// A databaseError comes from the database, and not from the handler. The message comes again, and the attempt isn't recorded as failed.
type databaseError struct{ err error }

func (e *databaseError) Error() string { return e.err.Error() }
func (e *databaseError) Unwrap() error { return e.err }

// evidenceSteps returns the steps that commit together with a local effect.
func (c Contract) evidenceSteps(e Evidence) ([]Step, error) {
	if c.Effect != LocalWithOutbox {
		if err := e.check(); err != nil {
			return nil, errors.Join(ErrNoEvidence, err)
		}
		return c.confirmationSteps(Step{Event: Evidenced, Value: e.ID}, e.Reference), nil
	}
	if err := countersign.CheckIdentity("handoff", e.Handoff); err != nil {
		return nil, errors.Join(ErrNoEvidence, err)
	}
	steps := []Step{{Event: Intent, Value: e.Handoff}}
	if c.AcknowledgeOnHandoff {
		reference := e.Reference
		if reference == "" && c.CommitLocally == nil {
			reference = e.Handoff
		}
		steps = append(steps, c.confirmationSteps(Step{Event: HandoffCommitted}, reference)...)
	}
	return steps, nil
}
