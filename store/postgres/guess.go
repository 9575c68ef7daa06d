package postgres

import (
	"context"
	"slices"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/postgres/internal/pgsql"
)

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

// fitsOneStatement reports whether a guess can be sent as a single statement.
func fitsOneStatement(same []driver.Same, writes []driver.Write) bool {
	for i, w := range writes {
		if slices.ContainsFunc(writes[:i], func(o driver.Write) bool { return o.Table == w.Table && o.Kind != w.Kind }) {
			return false
		}
	}
	return len(same)+len(writes) <= pgsql.MaxShapes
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
