package frozen_test

import (
	"context"
	"log/slog"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
)

// The runners have short leases and timeouts, because each trial waits for them.
const (
	lease       = 6 * time.Second
	timeout     = 3 * time.Second
	runnerBound = timeout + lease
)

var (
	silent   = slog.New(slog.DiscardHandler)
	checkout = flow.Define[int, int]("checkout", flow.Options{Strict: true, Attempts: 20, Timeout: timeout})
	// ledger stands for the user's own rows.
	ledger = eventlog.Log(countersign.Namespace{EventStore: shop.EventStore, Name: "ledger"})

	observerOptions = eventlog.ObserverOptions{
		Name: observerKey.Name, Sequence: sales, Lease: lease, DeliveryTimeout: timeout, Logger: silent,
	}
	projectionOptions = projection.Options{Lease: lease, Logger: silent}
	relayOptions      = relay.Options{Lease: lease, Timeout: timeout, Logger: silent}
)

// book is the effect of each transactional handler. It locks a row that the other pod needs, and it is not idempotent.
func book(ctx context.Context, tx store.Tx) error {
	entry := sale(1)
	entry.Sequence = ledger
	return errorOf(tx.AppendEvents(ctx, entry))
}

// both counts an effect in the ledger once the runner has also stored its progress.
func both(countEntries, hasProgress func() int) func() int {
	return func() int { return hasProgress() * countEntries() }
}

// runJobs returns the work of a worker that runs what is due.
func runJobs(register func(w *occurrence.Worker, db *store.Database), count func() int) work {
	return work{func(ctx context.Context, db *store.Database) error {
		w := occurrence.NewWorker(db, shop, occurrence.WorkerOptions{Lease: lease, Timeout: timeout, Logger: silent})
		register(w, db)
		return errorOf(w.RunDue(ctx))
	}, count}
}

// runFlow returns the work of running a flow to its end.
func (s *scene) runFlow(handler func(f *flow.Run, db *store.Database) (int, error)) work {
	ref := s.startFlow()
	return runJobs(func(w *occurrence.Worker, db *store.Database) {
		checkout.Handle(w, func(f *flow.Run, _ int) (int, error) { return handler(f, db) })
	}, func() int {
		_, hasEnded, err := ref.Result(s.ctx, s.books)
		return oneIf(must(hasEnded, err))
	})
}

// observe returns the work of an observer that catches up with one event.
func (s *scene) observe(newObserver func(*store.Database) (*eventlog.Observer, error)) work {
	s.startLog(sales)
	return work{func(ctx context.Context, db *store.Database) error { return must(newObserver(db)).CatchUp(ctx) }, s.cursor}
}

// project returns the work of a projection that catches up with one owner. The timeout of a projection's handler is no
// option, so the deadline of the first pod's call shortens it.
func (s *scene) project(newProjection func(*store.Database) *projection.Projection) work {
	s.placeOrder()
	return work{func(ctx context.Context, db *store.Database) error {
		if db != s.books {
			var cancel context.CancelFunc
			ctx, cancel = context.WithTimeout(ctx, timeout)
			defer cancel()
		}
		return newProjection(db).CatchUp(ctx)
	}, s.hasCheckpoint}
}

// publish returns the work of a relay that runs until an effect has its receipt.
func (s *scene) publish(newRelay func(*store.Database) *relay.Relay) work {
	s.requestEffect()
	return work{func(ctx context.Context, db *store.Database) error {
		ctx, stop := context.WithCancel(ctx)
		ended := make(chan error, 1)
		go func() { ended <- newRelay(db).Run(ctx) }()
		defer func() { <-ended }()
		defer stop()
		for s.countReceipts() == 0 {
			check(runner.Sleep(ctx, repeatEvery))
		}
		return nil
	}, s.countReceipts}
}

// booked makes work count the entries that its handler adds to the ledger.
func (s *scene) booked(w work) work {
	w.count = both(s.startLog(ledger), w.count)
	return w
}

func newRunner(name string, prepare func(s *scene) work, covers ...string) operation {
	return operation{name: name, covers: covers, isRunner: true, bound: runnerBound, prepare: prepare}
}

var runners = []operation{
	newRunner("Job.Handle", func(s *scene) work {
		s.recordJob()
		return runJobs(func(w *occurrence.Worker, _ *store.Database) {
			mail.Handle(w, func(context.Context, int, occurrence.Claimed) error { return nil })
		}, s.jobs(occurrence.Completed))
	}),
	newRunner("occurrence.HandleTx", func(s *scene) work {
		s.recordJob()
		return s.booked(runJobs(func(w *occurrence.Worker, db *store.Database) {
			occurrence.HandleTx(mail, w, db, func(ctx context.Context, tx store.Tx, _ int, _ occurrence.Claimed) error {
				return book(ctx, tx)
			})
		}, s.jobs(occurrence.Completed)))
	}),
	newRunner("flow.Step", func(s *scene) work {
		return s.runFlow(func(f *flow.Run, _ *store.Database) (int, error) {
			return flow.Step(f, "mail", func(context.Context, string) (int, error) { return 1, nil })
		})
	}, "Update"),
	newRunner("flow.Tx", func(s *scene) work {
		return s.booked(s.runFlow(func(f *flow.Run, db *store.Database) (int, error) {
			return flow.Tx(f, db, "book", bookOne, flow.Timeout(timeout), flow.Attempts(20))
		}))
	}),
	newRunner("eventlog.NewObserver", func(s *scene) work {
		return s.observe(func(db *store.Database) (*eventlog.Observer, error) {
			return eventlog.NewObserver(db, func(context.Context, eventlog.Delivery) error { return nil }, observerOptions)
		})
	}),
	newRunner("eventlog.NewTxObserver", func(s *scene) work {
		handle := func(ctx context.Context, tx store.Tx, _ eventlog.Delivery) error { return book(ctx, tx) }
		return s.booked(s.observe(func(db *store.Database) (*eventlog.Observer, error) {
			return eventlog.NewTxObserver(db, handle, observerOptions)
		}))
	}),
	newRunner("eventlog.NewTxPageObserver", func(s *scene) work {
		handle := func(ctx context.Context, tx store.Tx, _ []eventlog.Delivery) error { return book(ctx, tx) }
		return s.booked(s.observe(func(db *store.Database) (*eventlog.Observer, error) {
			return eventlog.NewTxPageObserver(db, handle, observerOptions)
		}))
	}),
	newRunner("projection.New", func(s *scene) work {
		noFact := func(string, durable.Record) (*proof.Fact, error) { return nil, nil }
		return s.project(func(db *store.Database) *projection.Projection {
			return projection.New(db, readModel, noFact, projectionOptions)
		})
	}, "SaveCheckpoints"),
	newRunner("projection.NewTx", func(s *scene) work {
		apply := func(ctx context.Context, tx store.Tx, _ string, _ []durable.Record) error { return book(ctx, tx) }
		return s.booked(s.project(func(db *store.Database) *projection.Projection {
			return projection.NewTx(db, readModel, apply, projectionOptions)
		}))
	}),
	newRunner("projection.NewTxPages", func(s *scene) work {
		apply := func(ctx context.Context, tx store.Tx, _ []projection.News) error { return book(ctx, tx) }
		return s.booked(s.project(func(db *store.Database) *projection.Projection {
			return projection.NewTxPages(db, readModel, apply, projectionOptions)
		}))
	}),
	newRunner("projection.NewLatest", func(s *scene) work {
		publish := func(context.Context, durable.LatestValue) error { return nil }
		return s.project(func(db *store.Database) *projection.Projection {
			return projection.NewLatest(db, readModel, publish, projectionOptions)
		})
	}),
	newRunner("relay.New", func(s *scene) work {
		publisher := relay.PublisherFunc(func(context.Context, relay.Publication) error { return nil })
		return s.publish(func(db *store.Database) *relay.Relay { return relay.New(db, publisher, relayOptions) })
	}, "Report"),
	newRunner("relay.NewTx", func(s *scene) work {
		publish := func(ctx context.Context, tx store.Tx, _ relay.Publication) error { return book(ctx, tx) }
		return s.booked(s.publish(func(db *store.Database) *relay.Relay { return relay.NewTx(db, publish, relayOptions) }))
	}),
}

func bookOne(ctx context.Context, tx store.Tx) (int, error) { return 1, book(ctx, tx) }
