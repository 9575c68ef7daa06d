package mongo

import (
	"context"
	"reflect"

	"github.com/countersign/countersign/store/driver"
)

// GuessesLoosely implements [driver.LooseGuesser].
func (*transaction) GuessesLoosely() bool { return true }

// Guess implements [driver.Guesser]: one command, and the commit.
func (t *transaction) Guess(ctx context.Context, same []driver.Same, writes ...driver.Write) (bool, error) {
	isRight, err := t.sendGuess(ctx, same, writes)
	if !isRight {
		return false, err
	}
	t.committing = true
	if err := t.store.commit(ctx, t.session); err != nil {
		t.failed = err
		return false, err
	}
	return true, nil
}

// RehearseGuess reports whether Guess would commit, and writes nothing. Only [driver.Faults.Wrap] calls it.
func (t *transaction) RehearseGuess(ctx context.Context, same []driver.Same, writes ...driver.Write) (bool, error) {
	isRight, err := t.sendGuess(ctx, same, writes)
	if isRight {
		t.beginAgain(ctx)
	}
	return isRight, err
}

// sendGuess sends the writes of a guess, and aborts the transaction if it is wrong. Rows that must be
// unchanged are written if they are locked, and read before if they are not.
func (t *transaction) sendGuess(ctx context.Context, same []driver.Same, writes []driver.Write) (bool, error) {
	if err := t.store.directory.resolveWrites(ctx, writes); err != nil {
		return false, t.fail(err)
	}
	b := t.newBulk()
	for _, s := range same {
		if s.Lock {
			b.same(s)
		} else if unchanged, err := t.unchanged(ctx, s); !unchanged {
			return false, err
		}
	}
	for _, w := range writes {
		b.write(w)
	}
	b.checkUnchanged()
	err := t.send(ctx, b)
	if err == nil {
		return true, nil
	}
	if transient(err) || hasCode(err, codeDuplicateKey) {
		t.beginAgain(ctx)
		return false, nil
	}
	return false, err
}

// unchanged reports whether rows are exactly like this.
func (t *transaction) unchanged(ctx context.Context, s driver.Same) (bool, error) {
	read := driver.Read{Query: &driver.Query{Table: s.Table, Equal: s.Table.Key}, LookUps: driver.Rows{Width: s.Table.Key}}
	for i := range s.Len() {
		read.LookUps.Values = append(read.LookUps.Values, s.Row(i)[:s.Table.Key]...)
	}
	if err := t.Read(ctx, &read); err != nil {
		return false, err
	}
	if reflect.DeepEqual(read.Found.Values, s.Values) {
		return true, nil
	}
	t.beginAgain(ctx)
	return false, nil
}
