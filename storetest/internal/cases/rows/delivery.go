package rows

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/storetest/internal/session"
)

// A rowScript says what goes wrong in a delivery, and what its handler makes of errors.
type rowScript struct {
	event string // for failures, as in "the context ends"

	// disturb, unless it is nil, is called by the first run that reaches the position. Its error counts as that of a statement. A
	// backend may run the body again, and then nothing disturbs it, unless isLasting is set.
	disturb   func(ctx context.Context, tx store.Backend) error
	at        rowPosition
	isLasting bool

	reaction reaction
	cause    string // the likely one, if the promise is broken
}

func (s rowScript) String() string {
	event := s.event
	if s.disturb != nil {
		event += " " + s.at.String()
	}
	return event + ", and the handler " + s.reaction.String()
}

// A reaction is what a handler does with the error of a step.
type reaction int

const (
	returnsErrors reaction = iota
	ignoresErrors
	refusesAfterErrors
)

var allReactions = []reaction{returnsErrors, ignoresErrors, refusesAfterErrors}

func (r reaction) String() string {
	return [...]string{"returns each error", "ignores errors and goes on", "turns an error into a refusal"}[r]
}

// A rowPart is one thing that a run writes.
type rowPart struct {
	name   string // for failures
	suffix string // of its id
}

// A handler writes the first three parts in this order, and the library stores its answer. The transaction around once.In adds a row
// on each side.
var (
	firstRow    = rowPart{"the first row", "first"}
	followUpJob = rowPart{"the follow-up job", "job"}
	secondRow   = rowPart{"the second row", "second"}
	theAnswer   = rowPart{"the answer", "answer"}
	rowBeforeIn = rowPart{"the row that precedes once.In", "before"}
	rowAfterIn  = rowPart{"the row that follows once.In", "after"}
)

// handlerParts returns what a handler writes itself.
func (s *rowSession) handlerParts() []rowPart {
	if s.hasJobs {
		return []rowPart{firstRow, followUpJob, secondRow}
	}
	return []rowPart{firstRow, secondRow}
}

// A rowPosition is a moment in a transaction: just before a part is written, or just after.
type rowPosition struct {
	part    rowPart
	isAfter bool
}

func justBefore(part rowPart) rowPosition { return rowPosition{part: part} }

func justAfter(part rowPart) rowPosition { return rowPosition{part: part, isAfter: true} }

func (p rowPosition) String() string {
	if p.isAfter {
		return "after " + p.part.name
	}
	return "before " + p.part.name
}

// positions returns each moment at which the user's code runs between two steps of a transaction.
func (s *rowSession) positions(way rowWay) []rowPosition {
	all := []rowPosition{justBefore(firstRow)}
	for _, part := range s.handlerParts() {
		all = append(all, justAfter(part))
	}
	if way == throughOnceIn {
		all = append(all, justBefore(rowBeforeIn), justAfter(rowBeforeIn), justBefore(rowAfterIn), justAfter(rowAfterIn))
	}
	return all
}

// possible returns those reactions that are possible at a position. Only the handler of a message can refuse.
func (way rowWay) possible(reactions []reaction, at rowPosition) []reaction {
	isInHandler := way != throughAtomically && at.part != rowBeforeIn && at.part != rowAfterIn
	return slices.DeleteFunc(slices.Clone(reactions), func(r reaction) bool { return r == refusesAfterErrors && !isInHandler })
}

// followUp is the kind of the job that each handler records between its rows.
var followUp = occurrence.Define[string]("follow-up", occurrence.JobOptions{})

// ErrHandlerPanic is the value with which a script panics, and then the error of its delivery.
var ErrHandlerPanic = errors.New("the handler has panicked")

// A rowMessage is a message with all its deliveries. Through Atomically, each of them is a transaction with no answer.
type rowMessage struct {
	way rowWay
	id  string

	mu         sync.Mutex
	deliveries []*rowDelivery // those that have returned
}

func (m *rowMessage) asOnce() once.Message { return once.Message{Handler: "sell", ID: m.id} }

func (m *rowMessage) add(d *rowDelivery) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.deliveries = append(m.deliveries, d)
}

// A rowDelivery is one call of Atomically or once.Do, and what its caller has learned.
type rowDelivery struct {
	session *rowSession
	handle  *session.Handle
	message *rowMessage
	script  rowScript

	runs        []*rowRun
	disturbed   *rowRun // the last run that has called the script's disturb, or nil
	disturbance error   // what that has returned

	err       error  // of the call
	inErr     error  // of once.In, in the last run
	isAckSafe bool   // the caller would acknowledge the message
	answer    string // "" after a refusal or an error
}

// A rowRun is one run of the user's function. All that it writes has its id, so what is stored shows which run was committed.
type rowRun struct {
	id           string
	hasSucceeded bool // the handler has returned no error, and neither has once.In
}

func (r *rowRun) idOf(part rowPart) string { return r.id + "-" + part.suffix }

// deliver delivers a message once, and checks nothing. Several goroutines can call it.
func (s *rowSession) deliver(ctx context.Context, hd *session.Handle, m *rowMessage, script rowScript) (d *rowDelivery) {
	d = &rowDelivery{session: s, handle: hd, message: m, script: script}
	defer m.add(d)
	defer catchHandlerPanic(&d.err)
	switch m.way {
	case throughAtomically:
		d.callAtomically(ctx)
	case throughOnceDo:
		d.callOnceDo(ctx)
	case throughOnceIn:
		d.callOnceIn(ctx)
	}
	return d
}

// catchHandlerPanic, if deferred, turns the panic of a script into an error. It passes other panics on.
func catchHandlerPanic(err *error) {
	switch value := recover(); value {
	case nil:
	case any(ErrHandlerPanic):
		*err = ErrHandlerPanic
	default:
		panic(value)
	}
}

// obstacle returns the error that keeps the caller from acknowledging the message, or nil.
func (d *rowDelivery) obstacle() error {
	if d.isAckSafe {
		return nil
	}
	return cmp.Or(d.err, d.inErr)
}

func (d *rowDelivery) callAtomically(ctx context.Context) {
	d.err = d.handle.Backend.(store.Transactor).Atomically(ctx, func(ctx context.Context, tx store.Backend) error {
		_, err := d.runHandler(ctx, tx, d.newRun())
		return err
	})
	d.isAckSafe = d.err == nil
}

func (d *rowDelivery) callOnceDo(ctx context.Context) {
	db := session.OnceDB{Transactor: inTxOf(d.handle.Backend)}
	d.answer, d.err = once.Do(ctx, db, d.message.asOnce(), func(ctx context.Context, tx session.OnceTx) (string, error) {
		return d.runHandler(ctx, tx.Backend, d.newRun())
	})
	d.isAckSafe = once.AckSafe(d.err)
}

func (d *rowDelivery) callOnceIn(ctx context.Context) {
	var result once.Result[string]
	d.err = d.handle.Backend.(store.Transactor).Atomically(ctx, func(ctx context.Context, tx store.Backend) error {
		run := d.newRun()
		result, d.inErr = once.Result[string]{}, nil
		if err := d.write(ctx, tx, run, rowBeforeIn); err != nil {
			return err
		}
		result, d.inErr = once.In(ctx, tx.(once.Tx), d.message.asOnce(), func(ctx context.Context) (string, error) {
			return d.runHandler(ctx, tx, run)
		})
		if d.inErr != nil {
			run.hasSucceeded = false
		}
		if !canGoOnAfter(d.inErr) && d.script.reaction != ignoresErrors {
			return d.inErr
		}
		return d.write(ctx, tx, run, rowAfterIn)
	})
	d.answer = result.Answer
	d.isAckSafe = result.AckSafe()
}

// canGoOnAfter reports whether the documentation of [once.In] lets the transaction go on after this result.
func canGoOnAfter(err error) bool {
	_, hasFailed := errors.AsType[*once.HandlerError](err)
	_, hasRefused := errors.AsType[*once.RefusedError](err)
	return err == nil || hasFailed || hasRefused
}

func (d *rowDelivery) newRun() *rowRun {
	run := &rowRun{id: fmt.Sprint(d.message.id, "-run-", d.session.lastID.Add(1))}
	d.runs = append(d.runs, run)
	return run
}

// runHandler is the user's handler.
func (d *rowDelivery) runHandler(ctx context.Context, tx store.Backend, run *rowRun) (answer string, err error) {
	err = d.write(ctx, tx, run, d.session.handlerParts()...)
	switch {
	case err == nil:
		run.hasSucceeded = true
		return run.idOf(theAnswer), nil
	case d.script.reaction == refusesAfterErrors:
		return "", once.Refuse(err)
	}
	return "", err
}

// write writes parts in their order, and disturbs that where the script says. It returns the first error that is not ignored.
func (d *rowDelivery) write(ctx context.Context, tx store.Backend, run *rowRun, parts ...rowPart) error {
	stopsAt := func(err error) bool { return err != nil && d.script.reaction != ignoresErrors }
	if err := d.pass(ctx, tx, run, justBefore(parts[0])); stopsAt(err) {
		return err
	}
	for _, part := range parts {
		if err := d.writePart(ctx, tx, part, run.idOf(part)); stopsAt(err) {
			return err
		}
		if err := d.pass(ctx, tx, run, justAfter(part)); stopsAt(err) {
			return err
		}
	}
	return nil
}

func (d *rowDelivery) writePart(ctx context.Context, tx store.Backend, part rowPart, id string) error {
	if part == followUpJob {
		_, err := followUp.Record(ctx, tx, id, &occurrence.RecordOptions{ID: id})
		return err
	}
	return d.session.hooks.WriteRow(ctx, d.handle.Backend, tx, id)
}

// pass is called at each position, and calls the script's disturb if that is due.
func (d *rowDelivery) pass(ctx context.Context, tx store.Backend, run *rowRun, at rowPosition) error {
	if d.script.disturb == nil || at != d.script.at || (d.disturbed != nil && !d.script.isLasting) {
		return nil
	}
	d.disturbed = run
	d.disturbance = d.script.disturb(ctx, tx)
	return d.disturbance
}
