package drivers

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// offersGuesses reports whether the driver's transactions are a [driver.Guesser], and logs it if they are not.
func (s *driverSession) offersGuesses() (ok bool) {
	s.transact(s.db.Driver, func(_ context.Context, tx driver.Tx) error {
		_, ok = tx.(driver.Guesser)
		return nil
	})
	if !ok {
		s.Logf("the transactions are no driver.Guesser, which is optional")
	}
	return ok
}

// sameRows says that rows must be unchanged, and not locked.
func sameRows(t *driver.Table, rows ...[]any) driver.Same {
	return driver.Same{Table: t, Lock: true, Rows: driver.Rows{Width: len(t.Columns), Values: slices.Concat(rows...)}}
}

func (s *driverSession) checkGuesses() {
	if !s.offersGuesses() {
		return
	}
	s.suspect("Guess must compare every column of every row, where nil equals only nil, and write all or nothing; after a wrong guess the transaction goes on")
	owners := EngineTable("owners")
	full, sparse := serialRow(owners, 1), invertedRow(owners, serialRow(owners, 2))
	s.write(RowWrite(driver.Insert, owners, full, sparse))
	exists := s.newCounter()

	s.guess("that is right", true, sameRows(owners, full, sparse))
	s.guess("that inserts a row which exists", false, sameRows(owners, full), exists)
	s.guess("of a row that does not exist", false, sameRows(owners, full, serialRow(owners, 3)))
	for c := owners.Key; c < len(owners.Columns); c++ {
		other := slices.Clone(sparse)
		other[c] = full[c]
		s.guess("with another value of "+owners.Columns[c].Name, false, sameRows(owners, full, other))
	}
	s.guess("without the values that the row has", false, sameRows(owners, invertedRow(owners, full)))
	unlocked := sameRows(owners, invertedRow(owners, full))
	unlocked.Lock = false
	s.guess("that is wrong and has no Lock", false, unlocked)
	s.checkLooseGuesses(full)

	s.suspect("Guess does not notice that another transaction has locked a row of Same")
	name := s.newCounter()
	s.intrude(name, s.rivalTx(s.otherHandle().Driver, func(ctx context.Context, tx driver.Tx) error {
		_, err := tx.(driver.Guesser).Guess(ctx, []driver.Same{sameRows(counterTable, counterRow(name, 0))}, rowUpdate(counterTable, []int{1}, counterRow(name, 1)))
		return err
	}))
}

// checkLooseGuesses queues owners as a commit does. stored is the only row of their table that has a queue entry.
func (s *driverSession) checkLooseGuesses(stored []any) {
	s.suspect("a LooseGuesser must compare only the columns of Same.Compared, and set a later one only if it has no value")
	owners := EngineTable("owners")
	column := func(name string) int {
		return slices.IndexFunc(owners.Columns, func(c driver.Column) bool { return c.Name == name })
	}
	position, kind, at := column("position"), column("due_kind"), column("due_at")
	idle := serialRow(owners, 4)
	idle[kind], idle[at] = nil, nil
	s.write(RowWrite(driver.Insert, owners, idle))

	same := sameRows(owners, stored, idle)
	same.Compared = kind
	var given, want [][]any
	for i := range same.Len() {
		row := slices.Clone(same.Row(i))
		clear(same.Row(i)[kind:])
		row[position] = serialValue(owners, position, 5)
		queued := slices.Clone(row)
		queued[kind], queued[at] = serialValue(owners, kind, 5), serialValue(owners, at, 5)
		if row[kind] == nil {
			row = queued
		}
		given, want = append(given, queued), append(want, row)
	}
	for _, isRight := range []bool{true, false} { // the first guess changes the positions
		var isLoose, isDone bool
		s.transact(s.db.Driver, func(ctx context.Context, tx driver.Tx) (err error) {
			loose, ok := tx.(driver.LooseGuesser)
			if isLoose = ok && loose.GuessesLoosely(); isLoose {
				isDone, err = loose.Guess(ctx, []driver.Same{same}, rowUpdate(owners, []int{position, kind, at}, given...))
			}
			return err
		})
		if !isLoose {
			return
		}
		if isDone != isRight {
			s.Fatalf("a loose guess has returned %t, want %t", isDone, isRight)
		}
	}
	model := NewTableModel(owners)
	model.Apply(RowWrite(driver.Insert, owners, want...))
	due := slices.IndexFunc(owners.Indexes, func(x *driver.Index) bool { return x.Columns[0] == kind })
	s.compare(model, ScanOf(owners, owners.Indexes[due]))
}

// guess inserts a new counter, and any others, on a condition. After a wrong guess, its transaction writes another counter.
func (s *driverSession) guess(what string, isRight bool, same driver.Same, others ...string) {
	s.Helper()
	guessed, instead := s.newCounterName(), s.newCounterName()
	var isDone bool
	err := s.db.Driver.Transact(s.Context(), func(ctx context.Context, tx driver.Tx) (err error) {
		isDone, err = tx.(driver.Guesser).Guess(ctx, []driver.Same{same}, counterWrite(driver.Insert, 1, append([]string{guessed}, others...)...))
		if isDone || err != nil {
			return err
		}
		return tx.Write(ctx, counterWrite(driver.Insert, 1, instead))
	})
	s.must(err, "a guess "+what)
	hasGuessed, hasGoneOn := s.count(guessed) != noCounter, s.count(instead) != noCounter
	if isDone != isRight || hasGuessed != isRight || hasGoneOn == isRight {
		s.Fatalf("a guess %s has returned %t; its writes were committed: %t; the transaction went on: %t", what, isDone, hasGuessed, hasGoneOn)
	}
}

// A rehearser is a transaction with the optional method that [driver.Faults.Wrap] describes.
type rehearser interface {
	RehearseGuess(ctx context.Context, same []driver.Same, writes ...driver.Write) (bool, error)
}

// guessWithFaults refuses the commits of right and wrong guesses, and loses their replies.
func guessWithFaults(s *driverSession) {
	if !s.offersGuesses() {
		return
	}
	s.suspect("Guess or RehearseGuess does not do what driver.Faults.Wrap expects of it")
	const stored = int64(1)
	var rehearses bool
	s.transact(s.db.Driver, func(ctx context.Context, tx driver.Tx) error {
		_, rehearses = tx.(rehearser)
		return tx.Write(ctx, counterWrite(driver.Insert, stored, "a"))
	})
	var faults suite.CommitFaults
	faulty := driver.Faults(faults.Ask).Wrap(s.db.Driver)
	// insert guesses that row "a" has the count. After a wrong guess it writes only if it insists.
	insert := func(name string, count int64, insists bool) (guessed bool, err error) {
		same := sameRows(counterTable, counterRow("a", count))
		write := counterWrite(driver.Insert, 1, name)
		err = faulty.Transact(s.Context(), func(ctx context.Context, tx driver.Tx) (err error) {
			guessed, err = tx.(driver.Guesser).Guess(ctx, []driver.Same{same}, write)
			if guessed || err != nil || !insists {
				return err
			}
			return tx.Write(ctx, write)
		})
		return guessed, err
	}

	fault := errors.New("the case has made the commit fail")
	for _, c := range []struct {
		name          string
		count         int64
		refused, lost error
		guessed       bool
		rows          int
	}{
		{name: "right", count: stored, guessed: true, rows: 1},
		{name: "right and refused", count: stored, refused: fault},
		{name: "right and lost", count: stored, lost: fault, guessed: true, rows: 1},
		{name: "wrong and refused", count: stored + 1, refused: fault},
		{name: "wrong and lost", count: stored + 1, lost: fault, rows: 1},
	} {
		faults.Set(c.refused, c.lost, nil)
		guessed, err := insert(c.name, c.count, true)
		_, isUnknown := errors.AsType[*driver.UnknownOutcomeError](err)
		if guessed != c.guessed || !errors.Is(err, cmp.Or(c.refused, c.lost)) || isUnknown != (c.lost != nil) || faults.Asked() != 1 {
			s.Errorf("a guess that is %s: got %t, %v, after %d calls of Faults.Commit", c.name, guessed, err, faults.Asked())
		}
		r := LookUp(counterByName, c.name)
		if err := s.db.Read(s.Context(), r); err != nil || r.Found.Len() != c.rows {
			s.Errorf("a guess that is %s: want %d rows, got %d, %v", c.name, c.rows, r.Found.Len(), err)
		}
	}
	if !rehearses {
		return
	}
	faults.Set(fault, nil, nil)
	if _, err := insert("right", stored, false); err != nil || faults.Asked() != 0 {
		s.Errorf("a duplicate writes nothing, and must use up no fault: got %v after %d calls of Faults.Commit", err, faults.Asked())
	}
}
