package postgres

import (
	"context"
	"slices"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/postgres/internal/pgsql"
)

// # Guesses
//
// A guess is an optimistic write: the engine has decided on cached rows, and one statement writes on the condition that
// they are unchanged. If they are, the whole transaction takes one round trip. If not, nothing is written, and the
// engine reads as usual.

// GuessesLoosely implements [driver.LooseGuesser].
func (*ownTx) GuessesLoosely() bool { return true }

// Guess implements [driver.Guesser].
func (o *ownTx) Guess(ctx context.Context, same []driver.Same, writes ...driver.Write) (bool, error) {
	if !fitsOneStatement(same, writes) {
		return false, nil
	}
	st := o.store.texts.Guess(same, writes)
	var err error
	o.store.unlessStuck(o.conn, o.store.options.BusyTimeout/8, func() {
		if !areUnderLockedRows(writes, same) || o.store.expectsStandby.Load() {
			st.Planning = pgsql.AnyPlan // the transaction has all settings
			err = o.store.commit(ctx, o.conn, o.timerForCommit(), append(o.begin(shortLockWait), st), noWAL, nil)
			return
		}
		// The statement is a transaction of its own. Its new rows belong to those that it
		// locks, so it waits for nobody but who has locked a whole table.
		late, cancel := withGracePeriod(ctx)
		defer cancel()
		var state sessionState
		ask := o.store.askState(&state)
		ask.Text = ask.Carrier.Setting[st.Planning]
		err = (ownSession{o.conn}).run(late, ask, st)
		switch {
		case err == nil:
			err = o.store.confirm(ctx, o.conn, state)
		case surelyNotCommitted(err):
			err = lostConnection(err)
		default:
			err = &unknownError{err}
		}
	})
	switch {
	case err == nil:
		if o.done = st.Number() == 1; o.done {
			o.store.notify(o.notifications)
		}
		return o.done, nil
	case isUnknown(err):
		o.failed = err
		return false, err
	case serverError(err) != nil && !idledOut(err): // a row is there already, or somebody was in the way
		return false, nil
	}
	o.failed = err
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

// areUnderLockedRows reports whether the key of each written row contains the key of a row that the guess locks, as the
// rows of an owner do. Then no other transaction can be inserting the same row.
func areUnderLockedRows(writes []driver.Write, same []driver.Same) bool {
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
func (o *ownTx) RehearseGuess(ctx context.Context, same []driver.Same, writes ...driver.Write) (bool, error) {
	if !fitsOneStatement(same, writes) {
		return false, nil
	}
	defer rollback(o.conn)
	st := o.store.texts.Guess(same, writes)
	var err error
	o.store.unlessStuck(o.conn, o.store.options.BusyTimeout/8, func() {
		err = (pgxSession{o.conn}).run(ctx, &pgsql.Statement{Text: beginReadCommitted}, lockTimeout(shortLockWait), st)
	})
	switch {
	case err == nil:
		return st.Number() == 1, nil
	case serverError(err) != nil && !idledOut(err): // as in Guess
		return false, nil
	}
	o.failed = err
	return false, err
}
