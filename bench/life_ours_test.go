package bench

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5/pgxpool"
)

// ourLife is a service of package app, as the guides teach it, with its defaults.
type ourLife struct {
	clock countersign.Clock // nil is the server's
}

var lifeInvoice = occurrence.Define[lifeJob](lifeJob{}.Kind(), occurrence.JobOptions{})

func (ourLife) migrate(b *testing.B, pool *pgxpool.Pool) {
	must(b, postgres.Migrate(b.Context(), pool, nil))
}

func (s ourLife) start(b *testing.B, pool *pgxpool.Pool, l load, work func(lifeJob)) lifeService {
	db, err := postgres.New(b.Context(), pool, &postgres.Options{Clock: s.clock})
	must(b, err)
	options := app.Options{Keep: l.keep, Logger: quiet}
	if l.hasIDs && !l.keepsIDs {
		options.Retention.JobIDs = l.keep // River forgets a unique job with its row, too
	}
	if l.interval >= time.Second { // a shorter one is refused, and only a smoke test has it
		options.Retention.Interval = l.interval
	}
	service := app.New(db, options)
	lifeInvoice.Handle(service.Worker, func(_ context.Context, j lifeJob, _ occurrence.Claimed) error {
		work(j)
		return nil
	})
	ctx, cancel := context.WithCancel(b.Context())
	ended := make(chan error, 1)
	go func() { ended <- service.Run(ctx) }()
	return lifeService{
		handle: func(ctx context.Context, id string) error {
			if l.hasSubjects {
				ctx = countersign.WithDataSubject(ctx, "customer-"+id)
			}
			return answerOnce(ctx, db, id, l.hasIDs)
		},
		stop: func() error {
			cancel()
			return errors.Join(<-ended, db.Close())
		},
	}
}

func answerOnce(ctx context.Context, db *postgres.Store, id string, hasJobID bool) error {
	var options *occurrence.RecordOptions
	if hasJobID {
		options = &occurrence.RecordOptions{ID: id}
	}
	message := once.Message{Handler: "order", ID: id, Body: []byte(id), PublishedNow: true}
	_, err := once.Do(ctx, db, message, func(ctx context.Context, tx *postgres.Tx) (string, error) {
		if _, err := tx.PGX.Exec(ctx, insertLifeOrder, id); err != nil {
			return "", err
		}
		_, err := lifeInvoice.Record(ctx, tx, newLifeJob(id), options)
		return id, err
	})
	return err
}

// fill sends real messages as fast as it can, so it needs no knowledge of the tables. The store's clock gives them their ages.
func (ourLife) fill(b *testing.B, config *pgxpool.Config, messages int, end time.Time) {
	pool := openLifePool(b, config)
	defer pool.Close()
	var t traffic
	service := ourLife{clock: &fillClock{traffic: &t, messages: messages, end: end}}.start(b, pool, load{keep: app.Forever}, t.work)
	defer func() { must(b, service.stop()) }()
	ctx, cancel := context.WithTimeout(b.Context(), 10*time.Minute)
	defer cancel()
	t.send(ctx, b, service, 0, messages)
	if b.Failed() {
		b.FailNow()
	}
	for t.worked.Load() < int64(messages) {
		must(b, ctx.Err())
		time.Sleep(10 * time.Millisecond)
	}
}

// A fillClock advances with each message as the time of a steady load does, and reaches end with the last one.
type fillClock struct {
	traffic  *traffic
	messages int
	end      time.Time

	mu   sync.Mutex
	last time.Time
}

// Now never returns a time twice. Jobs are numbered by it, so their transactions would conflict.
func (c *fillClock) Now() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	left := max(int64(c.messages)-c.traffic.sent.Load(), 0)
	c.last = c.last.Add(time.Microsecond)
	if planned := c.end.Add(-time.Duration(left) * time.Second / lifeRate); planned.After(c.last) {
		c.last = planned
	}
	return c.last
}
