package drivers

import (
	"cmp"
	"context"
	"errors"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/storetest/internal/suite"
)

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
