package frozen_test

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/engine/storeadmin"
)

const (
	// ownBound is how long a pod that freezes in one of the library's own transactions may stop another.
	ownBound = 5 * time.Second

	repeatEvery = 250 * time.Millisecond // of the second pod's work
	hangGuard   = 3 * time.Minute
)

// An operation is something that a pod does, and that writes.
type operation struct {
	name   string   // of the method, if the operation is one
	covers []string // further methods that it calls
	// bound is how long the second pod may take on Postgres; 0 is ownBound.
	bound time.Duration
	// isRunner says that the work keeps trying until a lease has ended, so its errors don't count as failed requests.
	isRunner bool
	// needsServerLimit says that the library sets no idle limit, so the database gets the one from the checklist.
	needsServerLimit bool
	// isCumulative says that each call has an effect of its own. Otherwise all calls together have one.
	isCumulative bool

	prepare func(s *scene) work
}

// A scene is where an operation stores the records that it needs.
type scene struct {
	ctx context.Context
	db  *store.Database // of either pod
	// books is for reading the records afterwards, and never freezes.
	books *store.Database
	site  site
}

// work is what both pods do.
type work struct {
	do func(ctx context.Context, db *store.Database) error
	// count returns how often the work has had its effect. It is nil if no method shows that.
	count func() int
}

// A trial freezes a pod once.
type trial struct {
	operation
	// isWarm says that the pod which freezes has prepared the scene. It then knows the rows, and commits
	// optimistically.
	isWarm    bool
	roundTrip int // before which the pod freezes; with 0 it never does
	// usualTime is what the work took when nothing froze. The bounds are for the wait, so it does not count.
	usualTime time.Duration
}

func (tr trial) String() string {
	return fmt.Sprintf("%s (warm: %t) before round trip %d", tr.name, tr.isWarm, tr.roundTrip)
}

// An outcome is what a trial has seen.
type outcome struct {
	hasFrozen bool          // false if the work had fewer round trips
	waited    time.Duration // until the second pod had finished
	failure   error         // of the latest request of the second pod that has failed

	// Of the first pod, if it has not frozen:
	roundTrips int
	firstTook  time.Duration
}

func (o outcome) String() string {
	if !o.hasFrozen {
		return fmt.Sprintf("the work has ended after %d round trips", o.roundTrips)
	}
	return fmt.Sprintf("the second pod took %.1f s; failure: %v", o.waited.Seconds(), o.failure)
}

// errWrongBooks is the error that no slow machine explains.
var errWrongBooks = errors.New("the books are wrong")

// A stepError ends a trial. The steps of operations panic with it, which keeps their table short.
type stepError struct{ error }

func check(err error) {
	if err != nil {
		panic(stepError{err})
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func errorOf[T any](_ T, err error) error { return err }

// catch turns the panic of [check] into an error. Defer it.
func catch(err *error) {
	switch p := recover().(type) {
	case nil:
	case stepError:
		*err = p.error
	default:
		panic(p)
	}
}

// run carries the trial out. The second pod gives up after patience.
func (tr trial) run(ctx context.Context, at site, patience time.Duration) (o outcome, err error) {
	defer catch(&err)
	ctx, cancel := context.WithTimeout(ctx, patience+hangGuard)
	defer cancel()
	check(at.empty(ctx))
	second := must(at.openHealthy(ctx, nil))
	defer func() { _ = second.Close() }()
	check(port.Of(second).(port.Setup).EnsureID(ctx))
	check(port.Of(second).(port.Setup).FinishBackfill(ctx))
	first := must(at.openFreezing(ctx, nil))
	defer func() { _ = first.Close() }()
	s := &scene{ctx: ctx, db: second, books: second, site: at}
	if tr.isWarm {
		s.db = first
	}
	w := tr.prepare(s)
	if w.count != nil && w.count() != 0 {
		return o, fmt.Errorf("%w: they have the effect before the work has begun", errWrongBooks)
	}

	frozen := at.link.freezeBefore(tr.roundTrip)
	defer at.link.thaw()
	firstResult := make(chan error, 1)
	started := time.Now()
	go func() { firstResult <- w.call(ctx, first) }()
	var calls tally
	select {
	case err := <-firstResult:
		o.roundTrips = at.link.thaw()
		o.firstTook = time.Since(started)
		calls.add(err)
		if err != nil && !tr.isRunner {
			return o, fmt.Errorf("without a fault: %w", err)
		}
	case <-frozen:
		o.hasFrozen = true
	}

	began := time.Now()
	o.failure, err = tr.takeOver(ctx, w, second, patience, &calls)
	o.waited = time.Since(began)
	check(err)

	at.link.thaw()
	if o.hasFrozen {
		calls.add(<-firstResult)
	}
	check(first.Close())
	return o, tr.checkBooks(ctx, w, second, calls)
}

// call does the work once.
func (w work) call(ctx context.Context, db *store.Database) (err error) {
	defer catch(&err)
	return w.do(ctx, db)
}

// takeOver lets the second pod repeat the work until that is done. A refusal or a conflict is an answer, because the
// first pod may have committed before it froze.
func (tr trial) takeOver(
	ctx context.Context, w work, db *store.Database, patience time.Duration, calls *tally,
) (failure, _ error) {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	for {
		err := w.call(ctx, db)
		calls.add(err)
		isAnswered := err == nil || tr.isRunner || errors.Is(err, countersign.ErrRefused) || errors.Is(err, countersign.ErrConflict)
		if !isAnswered {
			failure = err
		}
		if isAnswered && (w.count == nil || w.count() > 0) {
			return failure, nil
		}
		if runner.Sleep(ctx, repeatEvery) != nil {
			return failure, fmt.Errorf("the second pod has not finished after %v; its last result: %s", patience, fmt.Sprint(err))
		}
	}
}

// A tally counts what the callers were told.
type tally struct{ succeeded, unknown int }

func (c *tally) add(err error) {
	if err == nil {
		c.succeeded++
	} else if errors.Is(err, countersign.ErrUnknownOutcome) {
		c.unknown++
	}
}

func (tr trial) checkBooks(ctx context.Context, w work, db *store.Database, calls tally) error {
	least, most := 1, 1
	if tr.isCumulative {
		least, most = calls.succeeded, calls.succeeded+calls.unknown
	}
	if w.count != nil {
		if count := w.count(); count < least || count > most {
			return fmt.Errorf("%w: they have the effect %d times, and not %d to %d", errWrongBooks, count, least, most)
		}
	}
	violations, err := storeadmin.Verify(ctx, engineOf(db), nil)
	if len(violations) > 0 {
		return fmt.Errorf("%w: %v", errWrongBooks, violations)
	}
	return err
}

func engineOf(db *store.Database) engine.Store { return port.Of(db).Engine().(engine.Store) }
