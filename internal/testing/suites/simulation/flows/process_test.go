package flows

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
)

var (
	queue  = countersign.DefaultScope()
	silent = slog.New(slog.DiscardHandler)

	errLost        = errors.New("simulation: lost")
	errUnavailable = &store.UnavailableError{Reason: "the connection was lost", Err: errLost}
)

// A process is one life of a service, with its code and its handle on the database.
type process struct {
	engine.Store
	world  *world
	name   string
	code   version
	worker *occurrence.Worker

	isChecker bool // it only calls flow.Check

	// The world's lock guards these.
	isBusy       bool // in RunDue
	isStopping   bool
	isDead       bool
	stop         context.CancelFunc
	claim        *claim    // the latest
	failsRead    bool      // the next one
	cutOffUntil  time.Time // its leases are not renewed before then
	transactions int       // that it has asked for
}

func (w *world) newProcess(code version) *process {
	p := &process{world: w, name: fmt.Sprintf("process %d", len(w.processes)+1), code: code}
	p.open(network{Driver: engine.DriverOf(w.db.Store), process: p})
	w.processes = append(w.processes, p)
	w.show("%s starts with version %d", p.name, code.number)
	return p
}

func (p *process) open(db driver.Driver) {
	p.Store = engine.New(db, engine.Options{BusyTimeout: time.Hour})
	o := occurrence.WorkerOptions{ID: p.name, Logger: silent, Middleware: []func(occurrence.Handler) occurrence.Handler{p.watch}}
	p.worker = occurrence.NewWorker(p, queue, o)
	for r := range roles {
		if p.code.handlers[r] == nil {
			continue
		}
		p.world.definitionOf(r).Handle(p.worker, p.handler(r))
		if p.world.givesUp {
			p.world.definitionOf(r).OnGiveUp(p.worker, p.cleanUp)
		}
	}
}

// work lets the process handle what is due.
func (p *process) work(ctx context.Context) {
	w := p.world
	ctx, p.stop = context.WithCancel(ctx)
	p.isBusy = true
	w.running.Go(func() {
		_, err := p.worker.RunDue(ctx)
		w.locked(func() {
			p.isBusy = false
			p.stop()
			if _, isMalformed := errors.AsType[*countersign.MalformedError](err); isMalformed {
				w.fail("%s can't work: %v", p.name, err)
			}
		})
	})
}

// kill ends the process. Its goroutines go on, but can reach neither the database nor the bank.
func (p *process) kill() {
	p.world.show("%s is killed", p.name)
	p.isDead = true
	p.stop()
}

// shutDown stops the process gracefully.
func (p *process) shutDown() {
	p.world.show("%s is stopping", p.name)
	p.isStopping = true
	p.stop()
}

// A network is the driver of one process.
type network struct {
	driver.Driver // of the database
	process       *process
}

// problem returns the error of a request that can't leave the process.
func (n network) problem(ctx context.Context) error {
	p := n.process
	p.world.mu.Lock()
	defer p.world.mu.Unlock()
	switch {
	case p.isDead:
		return store.ErrClosed
	case runner.IsUrgent(ctx) && p.world.Now().Before(p.cutOffUntil):
		return errUnavailable
	}
	return nil
}

func (n network) Writable(ctx context.Context) error {
	if err := n.problem(ctx); err != nil {
		return err
	}
	return n.Driver.Writable(ctx)
}

// Read does not wait for a turn. So a run reads the history as it was at its claim.
func (n network) Read(ctx context.Context, reads ...*driver.Read) error {
	p := n.process
	err := n.problem(ctx)
	p.world.locked(func() {
		if p.failsRead && !runner.IsUrgent(ctx) {
			p.failsRead = false
			err = errUnavailable
		}
	})
	if err != nil {
		return err
	}
	return n.Driver.Read(ctx, reads...)
}

func (n network) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	if runner.IsUrgent(ctx) { // a renewal
		return n.Driver.Transact(ctx, body)
	}
	return n.process.transact(ctx, func(ctx context.Context, tx *userTx) error { return body(ctx, tx.open) })
}

// A userTx is a transaction, with the user's own tables.
type userTx struct {
	engine.Tx
	open   driver.Tx
	answer answer // of those tables
	writes []func()
}

// onCommit stands for a statement on the user's tables. write runs with the world's lock if the database commits, whatever the process
// is told about that.
func (tx *userTx) onCommit(write func()) { tx.writes = append(tx.writes, write) }

// transact runs a transaction in the process's turn, and lets it meet its fate.
func (p *process) transact(ctx context.Context, body func(context.Context, *userTx) error) error {
	w := p.world
	turn := p.awaitTurn("")
	switch turn.fate {
	case killedBefore:
		return store.ErrClosed
	case requestLost:
		return errUnavailable
	}
	var tx *userTx
	err := engine.DriverOf(w.db.Store).Transact(ctx, func(ctx context.Context, open driver.Tx) error {
		tx = &userTx{open: open, answer: turn.answer}
		err := body(ctx, tx)
		if err == nil && turn.fate == commitLost {
			return &driver.UnknownOutcomeError{Err: errLost}
		}
		return err
	})
	if err != nil {
		return err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.hasCommitted = true
	for _, write := range tx.writes {
		write()
	}
	switch turn.fate {
	case killedAfter:
		p.kill()
		return store.ErrClosed
	case replyLost:
		return &driver.UnknownOutcomeError{Err: errLost}
	}
	return nil
}

// InTx makes the process a database for flow.Tx.
func (p *process) InTx(ctx context.Context, body func(context.Context, *userTx) error) error {
	var committed func()
	err := p.transact(ctx, func(_ context.Context, tx *userTx) error {
		tx.Tx, committed = engine.Join(p.Store, joinedDriver{tx.open}, &countersign.Settlement{})
		return body(ctx, tx)
	})
	if unknown, ok := errors.AsType[*driver.UnknownOutcomeError](err); ok {
		return &durable.UnknownOutcomeError{Op: durable.OpTransaction, Err: unknown.Err}
	}
	if err == nil {
		committed()
	}
	return err
}

// A joinedDriver runs all requests in one open transaction.
type joinedDriver struct{ driver.Tx }

func (joinedDriver) Writable(ctx context.Context) error { return store.CheckContext(ctx) }

func (d joinedDriver) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	return body(ctx, d)
}

func (joinedDriver) Watch(context.Context, func(string)) (time.Duration, error) {
	return 0, store.ErrNestedTransaction
}
