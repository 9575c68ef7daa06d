package postgres

import (
	"context"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/postgres/internal/pgsql"
)

// A database is the [driver.Driver] of a store.
//
// It does not embed the store, because the compiler would generate two wrappers for each method of the engine.
type database struct{ s *Store }

var _ driver.Driver = database{}

// attempts is how often a transaction is carried out that failed for a reason that may pass:
// a deadlock, a snapshot that is too old, a row that another transaction has inserted, a lost
// connection.
const attempts = 5

// Writable implements [driver.Driver].
func (d database) Writable(ctx context.Context) error {
	if err := d.s.enterWriting(ctx); err != nil {
		return err
	}
	d.s.calls.Leave()
	return nil
}

// inBody marks the context of a transaction's body on a store.
type inBody struct{ store *Store }

// enterWriting is enter for calls that write.
func (s *Store) enterWriting(ctx context.Context) error {
	if err := s.enterOutsideBody(ctx); err != nil {
		return err
	}
	s.needsPrimary.Store(true)
	return nil
}

// enterOutsideBody is enter for calls that would wait for the transaction of their own context.
func (s *Store) enterOutsideBody(ctx context.Context) error {
	if err := s.enter(ctx); err != nil {
		return err
	}
	if ctx.Value(inBody{s}) != nil {
		s.calls.Leave()
		return store.ErrNestedTransaction
	}
	return nil
}

// read runs a statement on any connection. A connection that was lost while nobody used it
// shows only now, so the statement is sent again on others. reads are those that it fills in.
func (s *Store) read(ctx context.Context, makes func() *pgsql.Statement, reads ...*driver.Read) error {
	if err := s.enter(ctx); err != nil {
		return err
	}
	defer s.calls.Leave()
	return s.repeat(ctx, func(started time.Time) error {
		conn, err := s.acquire(ctx)
		if err != nil {
			return err
		}
		defer s.release(conn)
		defer s.watchLastServer(conn.Conn())()
		run, cancel := s.bounded(ctx)
		defer cancel()
		statements := []*pgsql.Statement{nil, makes()}
		var state sessionState
		switch p := statements[1].Planning; {
		case slices.ContainsFunc(reads, isDurable):
			statements[0] = s.askState(&state)
			statements[0].Text = statements[0].Carrier.SettingToEnd[p]
		case p != pgsql.AnyPlan:
			statements[0] = &pgsql.Statement{Text: "SELECT " + pgsql.PlannerSettings[p].Set}
		default:
			statements = statements[1:]
		}
		stuck := s.unlessStuck(conn.Conn(), s.options.BusyTimeout, func() { err = ownSession{conn}.run(run, statements...) })
		if stuck && err != nil {
			return &store.BusyError{Waited: time.Since(started), Err: err}
		}
		if err == nil {
			return s.confirmReads(ctx, conn.Conn(), state, reads)
		}
		return s.readError(ctx, err, started)
	})
}

// Read implements [driver.Reader].
func (d database) Read(ctx context.Context, reads ...*driver.Read) error {
	asked := asked(reads)
	if len(asked) == 0 {
		if err := d.s.enter(ctx); err != nil {
			return err
		}
		d.s.calls.Leave()
		return nil
	}
	return d.s.read(ctx, func() *pgsql.Statement { return d.s.texts.Find(asked...) }, asked...)
}

// asked returns the reads that have look-ups. The others find nothing.
func asked(reads []*driver.Read) []*driver.Read {
	var all []*driver.Read
	for _, r := range reads {
		if r.Found = (driver.Rows{Width: len(r.Shown())}); r.LookUps.Len() > 0 {
			all = append(all, r)
		}
	}
	return all
}

// Now implements [driver.Reader].
func (d database) Now(ctx context.Context) (time.Time, error) {
	if d.s.options.Clock != nil {
		return d.s.options.Clock.Now(), nil
	}
	if now, known := d.s.time.Now(); known {
		return now, nil
	}
	var now time.Time
	err := d.s.read(ctx, func() *pgsql.Statement { return d.s.askTime(&now) })
	return now, err
}

// readError says what became of a statement that wrote nothing.
func (s *Store) readError(ctx context.Context, err error, started time.Time) error {
	if err != nil && ctx.Err() != nil && countersign.KindOf(err) == nil {
		return &store.NotTakenError{Err: countersign.ContextError(ctx)}
	}
	return wrap(err, time.Since(started))
}

// repeat calls f until it fails for another reason than a passing one.
func (s *Store) repeat(ctx context.Context, f func(started time.Time) error) error {
	started := time.Now()
	for n := 1; ; n++ {
		err := f(started)
		s.noteFullDisk(err)
		if isUnknown(err) || !isConnectionLost(err) && !isConflict(err) || n == attempts || ctx.Err() != nil || s.calls.Closed() {
			return err
		}
		time.Sleep(rand.N(time.Duration(n) * 2 * time.Millisecond))
	}
}
