package driver

import "context"

// Faults make a store fail on demand. They are for tests: see package
// [github.com/countersign/countersign/countersigntest]. A store asks before each call, and with commits
// set before it commits a transaction that can have written something:
//
//   - refused: the call gets this error, and nothing is written.
//   - lost: the transaction is committed, and then its outcome is unknown to the caller, because of this error.
//
// Nil Faults are never asked.
type Faults func(commits bool) (refused, lost error)

// Call is asked before each call.
func (f Faults) Call() error {
	if f == nil {
		return nil
	}
	refused, _ := f(false)
	return refused
}

// Commit is asked before each commit.
func (f Faults) Commit() (refused, lost error) {
	if f == nil {
		return nil, nil
	}
	return f(true)
}

// Wrap returns the driver with faults in its transactions. The transaction of a [Guesser] or a [Purger] stays one, so
// the store takes the same paths as without faults.
//
// A guess commits by itself, so Commit is asked before it. If the guess is wrong and the request
// then writes nothing, that has used up a fault. To prevent this, a Guesser can have a method
// RehearseGuess, with the signature of Guess. It does what Guess does, but rolls back.
//
// A backend passes the result to engine.New. It asks Call itself, in each method of its driver that
// returns an error. engine.InTx asks Commit, and so must an InTx that is written by hand.
func (f Faults) Wrap(db Driver) Driver {
	if f == nil {
		return db
	}
	return &faulty{db, f}
}

type faulty struct {
	Driver
	faults Faults
}

// Unwrap is for engine.InTx, which needs the driver's own transaction, and so asks the faults itself.
func (d *faulty) Unwrap() (Driver, Faults) { return d.Driver, d.faults }

// Transact implements [Driver].
func (d *faulty) Transact(ctx context.Context, body func(context.Context, Tx) error) error {
	commit := &commitFault{faults: d.faults}
	err := d.Driver.Transact(ctx, func(ctx context.Context, tx Tx) error {
		observed := &writingTx{Tx: tx}
		var wrapped Tx = observed
		if guesser, ok := tx.(Guesser); ok {
			wrapped = &faultyGuesser{writingTx: observed, guesser: guesser, commit: commit}
		}
		if purger, ok := tx.(Purger); ok {
			wrapped = withPurge(wrapped, writingPurge{purger, observed})
		}
		if err := body(ctx, wrapped); err != nil || !observed.wrote {
			return err
		}
		return commit.ask()
	})
	if err == nil && commit.lost != nil {
		return &UnknownOutcomeError{Err: commit.lost}
	}
	return err
}

// A commitFault is the fault of one transaction. It holds if a guess is wrong or the body runs
// again, so that a test's faults don't depend on how often the driver tries.
type commitFault struct {
	faults  Faults
	isAsked bool
	refused error
	lost    error
}

// ask returns the error with which the commit is refused, or nil.
func (c *commitFault) ask() error {
	if !c.isAsked {
		c.isAsked = true
		c.refused, c.lost = c.faults.Commit()
	}
	return c.refused
}

// A rehearser is a [Guesser] that can tell whether a guess would commit: see [Faults.Wrap].
type rehearser interface {
	RehearseGuess(ctx context.Context, same []Same, writes ...Write) (bool, error)
}

type faultyGuesser struct {
	*writingTx
	guesser Guesser
	commit  *commitFault
}

// GuessesLoosely implements [LooseGuesser].
func (g *faultyGuesser) GuessesLoosely() bool {
	loose, ok := g.guesser.(LooseGuesser)
	return ok && loose.GuessesLoosely()
}

// Guess implements [Guesser].
func (g *faultyGuesser) Guess(ctx context.Context, same []Same, writes ...Write) (bool, error) {
	if r, ok := g.guesser.(rehearser); ok {
		isRight, err := r.RehearseGuess(ctx, same, writes...)
		if err != nil || !isRight {
			return false, err
		}
	}
	if err := g.commit.ask(); err != nil {
		return false, err
	}
	return g.guesser.Guess(ctx, same, writes...)
}

// A writingTx knows whether it has written something.
type writingTx struct {
	Tx
	wrote bool
}

func (t *writingTx) Write(ctx context.Context, writes ...Write) error {
	for _, w := range writes {
		t.wrote = t.wrote || w.Len() > 0
	}
	return t.Tx.Write(ctx, writes...)
}

func (t *writingTx) DeleteAll(ctx context.Context, table *Table, key ...any) (int, error) {
	t.wrote = true
	return t.Tx.DeleteAll(ctx, table, key...)
}

// A writingPurge adds the method of a [Purger] to a writingTx.
type writingPurge struct {
	purger   Purger
	observed *writingTx
}

func (w writingPurge) Purge(ctx context.Context, purges ...Purge) error {
	err := w.purger.Purge(ctx, purges...)
	for _, p := range purges {
		w.observed.wrote = w.observed.wrote || p.Found.Len() > 0
	}
	return err
}

func withPurge(tx Tx, purge writingPurge) Purger {
	if guesser, ok := tx.(*faultyGuesser); ok {
		return struct {
			*faultyGuesser
			writingPurge
		}{guesser, purge}
	}
	return struct {
		Tx
		writingPurge
	}{tx, purge}
}
