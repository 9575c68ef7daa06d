package mongo

import (
	"context"
	"errors"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
	"go.mongodb.org/mongo-driver/v2/mongo/readpref"
)

// A database is the [driver.Driver] of a store.
//
// It does not embed the store, because the compiler would generate two wrappers for each method of the engine.
type database struct{ s *Store }

var _ driver.Driver = database{}

// Writable implements [driver.Driver].
func (d database) Writable(ctx context.Context) error {
	if err := d.s.enter(ctx); err != nil {
		return err
	}
	d.s.calls.Leave()
	if ctx.Value(inBody{d.s}) != nil {
		return store.ErrNestedTransaction
	}
	return nil
}

// Now implements [driver.Reader].
func (d database) Now(ctx context.Context) (time.Time, error) {
	if d.s.options.Clock != nil {
		return d.s.options.Clock.Now(), nil
	}
	if now, known := d.s.time.Now(); known {
		return now, nil
	}
	var answer struct {
		LocalTime time.Time `bson:"localTime"`
	}
	// The context may carry a session, whose transaction this is not a part of.
	alone := mongo.NewSessionContext(ctx, nil)
	sent := time.Now()
	err := d.s.admin.RunCommand(alone, bson.D{{Key: "hello", Value: 1}}, options.RunCmd().SetReadPreference(readpref.Primary())).Decode(&answer)
	if err != nil {
		return time.Time{}, wrap(ctx, err, 0)
	}
	return d.s.time.Learn(answer.LocalTime, sent), nil
}

// Read implements [driver.Reader]. All its commands read one snapshot, which a majority of the nodes has.
func (d database) Read(ctx context.Context, reads ...*driver.Read) error {
	if err := d.s.enter(ctx); err != nil {
		return err
	}
	defer d.s.calls.Leave()
	return d.s.repeat(ctx, func() error { return d.s.readSnapshot(ctx, reads) })
}

// readSnapshot is one attempt of Read.
func (s *Store) readSnapshot(ctx context.Context, reads []*driver.Read) error {
	finds := s.plan(reads)
	if len(finds) == 0 {
		return s.find(ctx, nil, reads)
	}
	if err := s.directory.resolveReads(ctx, reads); err != nil {
		return err
	}
	if err := s.syncOwnShards(ctx, s.directory.partitionsOf(reads...)); err != nil {
		return err
	}
	if len(finds) == 1 {
		return s.find(mongo.NewSessionContext(ctx, nil), finds, reads)
	}
	// The later commands of such a session read at the time of the first. Unlike a transaction, it needs no commit.
	session, err := s.client.StartSession(options.Session().SetSnapshot(true))
	if err != nil {
		return err
	}
	defer session.EndSession(ctx)
	return s.find(mongo.NewSessionContext(ctx, session), finds, reads)
}

// briefAttempts is how often a transaction begins again that others wait for.
const briefAttempts = 2

// Transact implements [driver.Driver]. It also commits a transaction that has only read: that
// proves that a majority of the nodes has what was read.
func (d database) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	if err := d.Writable(ctx); err != nil {
		return err
	}
	if err := d.s.enter(ctx); err != nil {
		return err
	}
	defer d.s.calls.Leave()
	conflicts := 0
	learnt := skipper{busy: map[string]bool{}}
	isWide := false
	err := d.s.repeat(ctx, func() error {
		t := &transaction{store: d.s, skipper: learnt}
		if !isWide {
			t.reach = d.s.narrowReach()
		}
		err := t.endOptimism(ctx, d.attempt(ctx, t, body))
		if errors.Is(err, errTooNarrow) {
			t = &transaction{store: d.s, skipper: skipper{busy: learnt.busy}}
			err = d.attempt(ctx, t, body)
		}
		isWide = !t.reach.isNarrow
		learnt = t.skipper
		if err != nil && t.brief && transient(err) {
			if conflicts++; conflicts == briefAttempts {
				return &store.BusyError{Err: err}
			}
		}
		return err
	})
	if unknown, ok := errors.AsType[*unknownCommit](err); ok {
		return &driver.UnknownOutcomeError{Err: unknown.err}
	}
	if own, ok := errors.AsType[*bodyError](err); ok {
		return own.err
	}
	return err
}

func (d database) attempt(ctx context.Context, t *transaction, body func(context.Context, driver.Tx) error) error {
	defer func() {
		if t.session != nil && !t.committing { // the body failed or panicked
			t.store.abort(ctx, t.session, t.failed)
		}
	}()
	if err := t.relock(ctx); err != nil {
		return err
	}
	var tx driver.Tx = t
	if d.HasOptimists() {
		tx = optimist{t}
	}
	err := body(ctx, tx)
	switch {
	case t.committing:
		if t.failed == nil {
			d.s.tell(t.told)
		}
		return t.failed
	case t.failed != nil:
		return t.failed // whatever the body made of it
	case errors.Is(err, countersign.ErrRefused) && t.read && t.session != nil:
		return t.confirmRefusal(ctx, err)
	case err != nil:
		return &bodyError{err}
	}
	if err := t.commit(ctx); err != nil {
		return err
	}
	d.s.tell(t.told)
	return nil
}

// confirmRefusal returns the refusal once a majority of the nodes has what it rests on. A transaction
// reads commits that a failover can still undo, and only its own commit waits for them.
func (t *transaction) confirmRefusal(ctx context.Context, refusal error) error {
	if t.hasSent { // these writes must not commit; a later snapshot includes all that this one has
		t.beginAgain(ctx)
		session, err := t.begin(ctx, TransactionOptions())
		if err != nil {
			return err
		}
		if err := t.store.readNothing(session, t.reach.home); err != nil {
			return err
		}
	}
	t.committing = true
	err := t.store.commit(ctx, t.session)
	if unknown, ok := errors.AsType[*unknownCommit](err); ok {
		return wrap(ctx, unknown.err, 0) // nothing was written
	}
	if err != nil {
		return err
	}
	return &bodyError{refusal}
}

// readNothing makes the servers of some partitions begin the transaction of the session in ctx.
func (s *Store) readNothing(ctx context.Context, partitions partitionSet) error {
	return s.findNothing(ctx, s.rows, partitions)
}

func (s *Store) findNothing(ctx context.Context, rows *mongo.Collection, partitions partitionSet) error {
	o := options.FindOne()
	if s.isSharded() {
		o.SetHint(idIndex)
	}
	err := rows.FindOne(ctx, partitions.narrow(bson.D{{Key: "_id", Value: ""}}), o).Err()
	if errors.Is(err, mongo.ErrNoDocuments) {
		return nil
	}
	return err
}

// tell tells other processes. In the transaction itself, that would be two more writes.
func (s *Store) tell(told []string) {
	s.teller.Tell(&s.calls, told, func(ctx context.Context, told []string) {
		b := s.newBulk()
		b.notify(told)
		_ = b.send(ctx)
	})
}

// inBody marks the context of a transaction's body on a store.
type inBody struct{ store *Store }

// A bodyError is an error that the body of a transaction has returned.
type bodyError struct{ err error }

func (e *bodyError) Error() string { return e.err.Error() }
func (e *bodyError) Unwrap() error { return e.err }
