package simulation

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/engine/storeadmin"
)

// hasLeasing reports whether the history is that of jobs which are leased when they are recorded. It has nothing else.
func (w *world) hasLeasing() bool { return isSeedOfLeasing(w.seed) && w.fault == none }

func isSeedOfLeasing(seed uint64) bool { return seed%32 == 22 && seed%serviceEvery != 0 }

const (
	leasingPods  = 2
	leasingSlots = 3
	mailsPerPod  = 30
)

var (
	mail           = occurrence.Define[string]("mail", occurrence.JobOptions{Attempts: 1000})
	errMailDropped = errors.New("simulation: the handler rolls back")
)

// leasingBooks are kept outside of the store.
type leasingBooks struct {
	*world

	booksMu  sync.Mutex
	isPaused bool            // from the answer to the pause until the first attempt to resume
	isHeld   map[string]bool // has each mail that must be sent. True if it was first recorded during the pause
	isSent   map[string]bool
	begun    map[occurrence.Lease]bool
	leased   int // mails that have started without a claim
}

// runLeasing lets pods record jobs for their own workers, in transactions that fail, last long or cancel the job.
func (w *world) runLeasing(ctx context.Context) {
	ctx, w.giveUp = context.WithCancel(ctx)
	b := &leasingBooks{world: w, isHeld: map[string]bool{}, isSent: map[string]bool{}, begun: map[occurrence.Lease]bool{}}
	if err := engine.Initialise(ctx, w.db.Store); err != nil { // as a migration does
		w.fail("%v", err)
	}
	var pods, senders sync.WaitGroup
	for n := range leasingPods {
		senders.Add(1)
		pods.Go(func() {
			next := 0
			hasSentAll := sync.OnceFunc(senders.Done)
			defer hasSentAll()
			for ctx.Err() == nil {
				b.live(ctx, fmt.Sprint("pod-", n), &next, hasSentAll)
			}
		})
	}
	b.pauseForAWhile(ctx)
	senders.Wait()
	w.calm.Store(true)
	for began := time.Now(); b.countUnsent() > 0; {
		if runner.Sleep(ctx, time.Second) != nil || time.Since(began) > 10*time.Minute {
			b.fail("%d mails are not sent", b.countUnsent())
			break
		}
	}
	w.giveUp()
	pods.Wait()
	time.Sleep(2 * pause) // groups without their callers go on
	b.show("%d mails have started without a claim", b.leased)
	if violations, err := storeadmin.Verify(context.WithoutCancel(ctx), b.db.Store, nil); err != nil || len(violations) > 0 {
		b.fail("verify: %+v, %v", violations, err)
	}
}

func (b *leasingBooks) change(f func()) {
	b.booksMu.Lock()
	defer b.booksMu.Unlock()
	f()
}

func (b *leasingBooks) countUnsent() (n int) {
	b.change(func() { n = len(b.isHeld) - len(b.isSent) })
	return n
}

func (b *leasingBooks) pauseForAWhile(ctx context.Context) {
	for _, isPaused := range []bool{true, false} {
		time.Sleep(time.Duration(b.roll("pause", int(2*pause))))
		b.change(func() { b.isPaused = false })
		req := occurrence.ConfigureTrigger{Trigger: mail.Trigger(), Pause: isPaused, Resume: !isPaused, Operator: "operator"}
		if err := occurrence.Configure(ctx, b.db, req); err != nil {
			b.fail("%v", err)
		}
		b.change(func() { b.isPaused = isPaused })
	}
}

// live is the life of a process. It goes on with the pod's next mail.
func (b *leasingBooks) live(ctx context.Context, pod string, next *int, hasSentAll func()) {
	p := b.newProcess(pod)
	options := occurrence.WorkerOptions{ID: p.name, Concurrency: leasingSlots, Lease: lease, StopTimeout: time.Millisecond, Logger: silent}
	worker := occurrence.NewWorker(p, countersign.Scope{}, options)
	running := 0
	mail.Handle(worker, func(ctx context.Context, id string, job occurrence.Claimed) error {
		b.change(func() {
			running++
			b.checkStart(ctx, id, job, running)
		})
		time.Sleep(time.Duration(b.roll(id, int(lease/20))))
		b.change(func() { running-- })
		return nil
	})
	var working sync.WaitGroup
	defer working.Wait()
	working.Go(func() { _ = worker.Run(b.named(ctx, p.name+" worker")) })
	sending := b.named(ctx, p.name+" sender")
	for *next < mailsPerPod && ctx.Err() == nil && !p.network.isDead() {
		time.Sleep(time.Duration(b.roll(pod, int(lease/10))))
		if err := b.send(sending, p, fmt.Sprint(pod, "/", *next), *next); err == nil || errors.Is(err, errMailDropped) {
			*next++
		}
	}
	if *next == mailsPerPod {
		hasSentAll()
	}
}

// send records a mail in one of several ways. Those of the first two must never be sent.
func (b *leasingBooks) send(ctx context.Context, p *process, id string, n int) error {
	const rolledBack, cancelled, slow, alone, ways = 0, 1, 2, 3, 6
	way := n % ways
	b.change(func() {
		if _, isKnown := b.isHeld[id]; !isKnown && way > cancelled {
			b.isHeld[id] = b.isPaused
		}
	})
	ctx = countersign.WithMeta(ctx, "request", id)
	o := &occurrence.RecordOptions{ID: id}
	if way == alone {
		_, err := mail.Record(ctx, p, id, o)
		return err
	}
	return engine.InTx(ctx, p.Store, func(ctx context.Context, tx engine.Tx) error {
		_, err := mail.Record(ctx, tx, id, o)
		switch {
		case err != nil:
		case way == rolledBack:
			return errMailDropped
		case way == cancelled:
			return mail.Ref(id).Cancel(ctx, tx, "not needed")
		case way == slow:
			time.Sleep(lease / 5)
		}
		return err
	})
}

// checkStart needs booksMu.
func (b *leasingBooks) checkStart(ctx context.Context, id string, job occurrence.Claimed, running int) {
	isHeld, mustBeSent := b.isHeld[id]
	stored, err := b.db.ReadOccurrence(context.WithoutCancel(ctx), occurrence.ReadOccurrence{Scope: job.Scope, ID: job.ID})
	switch attempt := (occurrence.Lease{ID: job.ID, Epoch: job.Epoch}); {
	case !mustBeSent:
		b.fail("mail %s starts, although it was rolled back or cancelled", id)
	case err != nil || stored.Epoch != job.Epoch || stored.Worker != job.Worker:
		b.fail("mail %s starts without a committed lease: %+v, %v", id, stored, err)
	case b.begun[attempt]:
		b.fail("mail %s starts twice under one lease", id)
	case countersign.Meta(ctx, "request") != id:
		b.fail("mail %s has the metadata of request %q", id, countersign.Meta(ctx, "request"))
	case isHeld && b.isPaused:
		b.fail("mail %s starts during the pause", id)
	case running > leasingSlots:
		b.fail("a worker runs %d mails", running)
	default:
		b.begun[attempt] = true
		b.isSent[id] = true
	}
	if job.LeaseUntil.Sub(job.RecordedAt) == lease {
		b.leased++
	}
}
