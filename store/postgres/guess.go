package postgres

import (
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/postgres/internal/pgsql"
	"github.com/jackc/pgx/v5"
)

// A guesser is a [driver.Guesser]. It begins the transaction together with its first
// statements.
type guesser struct {
	*transaction
	conn     *pgx.Conn
	hasBegun bool // the statements of [guesser.begin] were sent, or are about to be
	done     bool // a guess was right, and everything is committed

	mode        lockMode
	lockWait    time.Duration // as the mode has it, or longer after [guesser.ExpectRivals]
	needs       idleNeeds
	idle        idleTimer
	unsentBytes int          // of the queued writes
	ownRow      *driver.Read // of [guesser.UnlockEarly], or nil
}

// prepareSending comes before each round trip of the body.
func (g *guesser) prepareSending(ctx context.Context) error {
	g.queued = append(g.takeBegin(), g.queued...)
	g.idle.restart()
	return g.allowUpload(ctx)
}

// takeBegin returns the statements of [guesser.begin] at its first call, and nil at later ones.
func (g *guesser) takeBegin() []*pgsql.Statement {
	if g.hasBegun {
		return nil
	}
	g.hasBegun = true
	return g.begin(g.lockWait)
}

// timerForCommit returns nil for a contended transaction. That may have spent its time in a queue, and must not keep
// its locks for another round trip.
func (g *guesser) timerForCommit() *idleTimer {
	if g.needs.isContended {
		return nil
	}
	return &g.idle
}

// Write implements [driver.Tx].
func (g *guesser) Write(ctx context.Context, writes ...driver.Write) error {
	for _, w := range writes {
		g.unsentBytes += driver.BytesOf(w.Values...)
	}
	return g.transaction.Write(ctx, writes...)
}

// Read implements [driver.Reader].
func (g *guesser) Read(ctx context.Context, reads ...*driver.Read) error {
	if err := g.prepareSending(ctx); err != nil {
		return err
	}
	return g.transaction.Read(ctx, reads...)
}

// DeleteAll implements [driver.Tx].
func (g *guesser) DeleteAll(ctx context.Context, table *driver.Table, key ...any) (int, error) {
	if err := g.prepareSending(ctx); err != nil {
		return 0, err
	}
	return g.transaction.DeleteAll(ctx, table, key...)
}

// fitsOneStatement reports whether a guess can be sent as a single statement.
func fitsOneStatement(same []driver.Same, writes []driver.Write) bool {
	for i, w := range writes {
		if slices.ContainsFunc(writes[:i], func(o driver.Write) bool { return o.Table == w.Table && o.Kind != w.Kind }) {
			return false
		}
	}
	return len(same)+len(writes) <= pgsql.MaxShapes
}

// RehearseGuess reports whether Guess would commit, and writes nothing. Only [driver.Faults.Wrap] calls it.
func (g *guesser) RehearseGuess(ctx context.Context, same []driver.Same, writes ...driver.Write) (bool, error) {
	if !fitsOneStatement(same, writes) {
		return false, nil
	}
	defer rollback(g.conn)
	st := g.store.texts.Guess(same, writes)
	var err error
	g.store.unlessStuck(g.conn, g.store.options.BusyTimeout/8, func() {
		err = (pgxSession{g.conn}).run(ctx, &pgsql.Statement{Text: beginReadCommitted}, lockTimeout(briefly), st)
	})
	switch {
	case err == nil:
		return st.Number() == 1, nil
	case serverError(err) != nil && !idledOut(err): // as in Guess
		return false, nil
	}
	g.failed = err
	return false, err
}

// GuessesLoosely implements [driver.LooseGuesser].
func (*guesser) GuessesLoosely() bool { return true }

// Guess implements [driver.Guesser].
func (g *guesser) Guess(ctx context.Context, same []driver.Same, writes ...driver.Write) (bool, error) {
	if !fitsOneStatement(same, writes) {
		return false, nil
	}
	st := g.store.texts.Guess(same, writes)
	var err error
	g.store.unlessStuck(g.conn, g.store.options.BusyTimeout/8, func() {
		if !belong(writes, same) || g.store.expectsStandby.Load() {
			st.Planning = pgsql.AnyPlan // the transaction has all settings
			err = g.store.commit(ctx, g.conn, g.timerForCommit(), append(g.begin(briefly), st), noWAL, nil)
			return
		}
		// The statement is a transaction of its own. Its new rows belong to those that it
		// locks, so it waits for nobody but who has locked a whole table.
		late, cancel := patient(ctx)
		defer cancel()
		var state sessionState
		ask := g.store.askState(&state)
		ask.Text = ask.Carrier.Setting[st.Planning]
		err = (ownSession{g.conn}).run(late, ask, st)
		switch {
		case err == nil:
			err = g.store.confirm(ctx, g.conn, state)
		case surelyNotCommitted(err):
			err = lostConnection(err)
		default:
			err = &unknownError{err}
		}
	})
	switch {
	case err == nil:
		if g.done = st.Number() == 1; g.done {
			g.store.tell(g.told)
		}
		return g.done, nil
	case isUnknown(err):
		g.failed = err
		return false, err
	case serverError(err) != nil && !idledOut(err): // a row is there already, or somebody was in the way
		return false, nil
	}
	g.failed = err
	return false, err
}

// unlessStuck runs statements that can wait for a lock without a limit: one that stands alone, or one that is prepared
// while somebody has locked its table. If they wait for a lock after the limit, they are cancelled, and stuck is true.
func (s *Store) unlessStuck(conn *pgx.Conn, limit time.Duration, run func()) (stuck bool) {
	watcher := repeatUntil(limit, func(running context.Context) bool {
		if !s.waitsForLock(running, conn) {
			return false
		}
		late, cancel := context.WithTimeout(context.Background(), answerTimeout)
		defer cancel()
		_ = conn.PgConn().CancelRequest(late)
		return true
	})
	run()
	return watcher.stop() // or it would cancel the connection's next statement
}

// belong reports whether the key of each new row has the key of a row that is locked, as those of an owner have:
// then no other transaction can be inserting the same.
func belong(writes []driver.Write, same []driver.Same) bool {
	locked := map[any]bool{}
	for _, s := range same {
		for i := range s.Len() {
			if key, ok := s.Row(i)[0].(int64); ok && s.Lock {
				locked[key] = true
			}
		}
	}
	for _, w := range writes {
		for i := range w.Len() {
			if !slices.ContainsFunc(w.Row(i)[:w.Table.Key], func(part any) bool {
				key, ok := part.(int64)
				return ok && locked[key]
			}) {
				return false
			}
		}
	}
	return true
}
