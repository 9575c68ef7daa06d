package simulation

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/engine/storeadmin"
)

// A jumpingClock is the database's clock. It differs from that of the processes.
type jumpingClock struct {
	offset  atomic.Int64 // of the right time
	wrongBy atomic.Int64 // how wrong it is now
}

func (c *jumpingClock) Now() time.Time { return c.right().Add(time.Duration(c.wrongBy.Load())) }

func (c *jumpingClock) right() time.Time { return time.Now().Add(time.Duration(c.offset.Load())) }

func (w *world) clock() *jumpingClock { return &w.time }

// hasJumps reports whether the history ends with a clock that is wrong now and then.
func (w *world) hasJumps() bool { return w.seed%16 == 15 && !w.serves() }

const (
	roundLength  = 10 * time.Minute
	faultyRounds = 8
	calmRounds   = 7 // each repair is done after the first four
)

var (
	jumpQueue = countersign.Application("jumps")
	report    = occurrence.Define[string]("report", occurrence.JobOptions{Attempts: 1000})
	metered   = occurrence.Define[string]("metered", occurrence.JobOptions{Attempts: 1000, RateLimit: occurrence.RateLimit{Count: 10, Period: time.Minute, Burst: 10}})

	clockErrors = []time.Duration{0, 0, 0, 365 * day, -365 * day, 3 * time.Hour, -3 * time.Hour}
)

// jumpBooks are kept outside the store while its clock jumps. Two processes work in rounds, and the clock moves between them, so that
// time costs nothing.
type jumpBooks struct {
	mu        sync.Mutex
	messages  []once.Message
	commits   map[string]int  // of messages, ticks and jobs
	published map[string]bool // by the keys of outbox messages
}

func (b *jumpBooks) change(f func()) {
	b.mu.Lock()
	defer b.mu.Unlock()
	f()
}

// runJumps lets schedules, rate limits, retries, leases and retention meet a clock that jumps both ways. Nothing may happen twice,
// no new message may be refused, and some time after the last jump everything is done.
func (w *world) runJumps(ctx context.Context) {
	b := &jumpBooks{commits: map[string]int{}, published: map[string]bool{}}
	if err := report.Schedule(ctx, w.db, "@every 10m", "", &occurrence.ScheduleOptions{Scope: jumpQueue}); err != nil {
		w.fail("%v", err)
	}
	var running [2]*process
	var ticks []string // that must have run
	for round := range faultyRounds + calmRounds {
		w.calm.Store(round >= faultyRounds)
		w.time.offset.Add(int64(roundLength))
		w.time.wrongBy.Store(0)
		if round < faultyRounds {
			w.time.wrongBy.Store(int64(clockErrors[w.roll("clock", len(clockErrors))]))
		}
		w.show("round %d: the clock is wrong by %v", round, time.Duration(w.time.wrongBy.Load()))
		if round > faultyRounds {
			ticks = append(ticks, occurrence.Schedule{ID: report.Trigger()}.Tick(w.time.Now().Truncate(roundLength)).IdempotencyID)
		}
		var wg sync.WaitGroup
		for n, p := range running {
			name := fmt.Sprintf("round %d.%d", round, n)
			if p == nil || p.network.isDead() {
				link := &network{Driver: engine.DriverOf(w.db.Store), world: w}
				running[n] = &process{Store: engine.New(link, engineOptions), name: name, network: link}
			}
			wg.Go(func() { w.workInRound(w.named(ctx, name), running[n], b, name, round <= faultyRounds) })
		}
		wg.Wait()
		time.Sleep(2 * pause) // groups without their callers go on
	}
	w.checkJumps(ctx, b, ticks)
}

// workInRound ignores the errors of the network: what they leave behind is the work of later rounds.
func (w *world) workInRound(ctx context.Context, p *process, b *jumpBooks, name string, getsMessages bool) {
	if getsMessages {
		fresh := once.Message{Handler: "jumps", ID: name, PublishedAt: w.time.right()}
		var old once.Message
		b.change(func() {
			b.messages = append(b.messages, fresh)
			old = b.messages[w.roll(name, len(b.messages))]
		})
		if _, isGap := errors.AsType[*countersign.RetentionGapError](b.handle(ctx, p, fresh)); isGap {
			w.fail("the new message %q is refused as a retention gap", name)
		}
		_ = b.handle(ctx, p, old)
	}

	worker := occurrence.NewWorker(p, jumpQueue, occurrence.WorkerOptions{ID: p.name, Lease: time.Minute, StopTimeout: time.Millisecond, Logger: silent})
	run := func(_ context.Context, tx *userTx, _ string, job occurrence.Claimed) error {
		if job.Trigger == metered.Trigger() && w.goesWrong(job.IdempotencyID, 3) {
			return errHandler
		}
		tx.write(func() { b.change(func() { b.commits[job.IdempotencyID]++ }) })
		return nil
	}
	occurrence.HandleTx(report, worker, p, run)
	occurrence.HandleTx(metered, worker, p, run)
	_, _ = worker.RunDue(ctx)

	claimed, _ := p.ClaimEffects(ctx, relay.ClaimEffects{Relay: p.name, Kinds: []string{"jumped"}, Owners: 20})
	for _, c := range claimed {
		publication := c.Publications[0]
		b.change(func() { b.published[string(publication.Effect.Payload.Bytes)] = true })
		_, _ = p.SettleEffects(ctx, relay.SettleEffects{Lease: c.Lease, Results: []relay.Result{{EffectID: publication.Effect.ID, Outcome: durable.Applied}}})
	}
	if getsMessages && w.roll(name, 3) == 0 {
		_, _ = retention.PruneAll(ctx, p, retention.Policy{Answers: 30 * time.Minute}, nil)
	}
}

// handle delivers a message. Its handler records a job and sends an outbox message.
func (b *jumpBooks) handle(ctx context.Context, p *process, m once.Message) error {
	_, err := once.Do(ctx, p, m, func(ctx context.Context, tx *userTx) (int, error) {
		tx.write(func() { b.change(func() { b.commits[m.ID]++ }) })
		if _, err := metered.Record(ctx, tx, "", &occurrence.RecordOptions{Scope: jumpQueue, ID: "job of " + m.ID}); err != nil {
			return 0, err
		}
		return 0, relay.Send(ctx, tx, relay.Message{Kind: "jumped", Key: m.ID, Payload: []byte(m.ID)})
	})
	return err
}

func (w *world) checkJumps(ctx context.Context, b *jumpBooks, ticks []string) {
	for what, n := range b.commits {
		if n > 1 {
			w.fail("%q has run %d times", what, n)
		}
	}
	for _, tick := range ticks {
		if b.commits[tick] == 0 {
			w.fail("after the clock was corrected, the tick %q has not run", tick)
		}
	}
	for _, m := range b.messages {
		if b.commits[m.ID] > 0 && (b.commits["job of "+m.ID] == 0 || !b.published[m.ID]) {
			w.fail("message %q was handled; its job has run %d times, and its outbox message was published: %v", m.ID, b.commits["job of "+m.ID], b.published[m.ID])
		}
	}
	if status, err := w.db.ReadQueue(ctx, jumpQueue); err != nil || slices.ContainsFunc(status, hasWork) {
		w.fail("long after the last jump, jobs are waiting: %+v, %v", status, err)
	}
	if violations, err := storeadmin.Verify(ctx, w.db.Store, nil); err != nil || len(violations) > 0 {
		w.fail("verify after the jumps: %+v, %v", violations, err)
	}
}
